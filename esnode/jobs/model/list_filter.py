"""The words by which a list of jobs is filtered, the same on a node and in a command. No I/O."""

import re
from collections.abc import Iterable
from functools import lru_cache

from esnode.jobs.model.name_patterns import is_pattern, matches_name
from esnode.model.coded_reasons import LIMIT_CODES
from esnode.model.job_states import JobState

UNSUCCESSFUL = "unsuccessful"
"""Selects the jobs that ended before their work was done, and not at a user's request."""
SEARCH_CHARACTERS_MAX = 128
FILTER_WORDS_MAX = 64
"""Of users, and of states."""
_STATES = frozenset({*JobState, "cancelled", "unreachable", UNSUCCESSFUL})
_STATE_SYNONYMS = {
    "moving": "handed",
    "waiting": "queued",
    # Slurm's names.
    "pending": "queued",
    "pd": "queued",
    "r": "running",
    "completed": "succeeded",
}
_NUMBER = re.compile(r"\d+(\.\d+)?(e-?\d+)?")


def parse_states(words: Iterable[str]) -> frozenset[str]:
    """Return the states of a filter, as typed by a user.

    Raises:
        ValueError: a word is no state. It would select no job, and so could hide failures.
    """
    states = frozenset(_STATE_SYNONYMS.get(word, word) for word in map(str.lower, words))
    if unknown := states - _STATES:
        raise ValueError(f"{min(unknown)!r} is no state; choose from {', '.join(sorted(_STATES))}")
    return states


@lru_cache(maxsize=256)
def state_words(
    state: str,
    *,
    last_state: str = "",
    is_cancelled: bool = False,
    is_at_limit: bool = False,
    is_scheduled: bool = False,
) -> frozenset[str]:
    """Return the values of a state filter that select a job.

    `last_state` is that of a job whose node is unreachable. Slurm's held jobs are not such jobs.
    """
    words = {state, last_state} - {""}
    if state == JobState.HELD and not is_scheduled:
        words.add("unreachable")
    if state == JobState.STOPPED and is_cancelled:
        return frozenset({"cancelled"})
    is_stopped_at_limit = is_at_limit and JobState.STOPPED in words
    if is_stopped_at_limit or words & {JobState.FAILED, JobState.INTERRUPTED}:
        words.add(UNSUCCESSFUL)
    return frozenset(words)


def is_limit_code(code: str | None) -> bool:
    """Whether a job's coded reason is one of its own limits."""
    return code in LIMIT_CODES


def sweep_pattern(name: str) -> str:
    """Return the name pattern that finds all jobs of a job's sweep."""
    return _NUMBER.sub("*", name)


def names_found(search: str, names: set[str]) -> set[str]:
    """Return the names that match a pattern, or that contain any other text, in any case."""
    if is_pattern(search):
        return {name for name in names if matches_name(search, name.lower())}
    text = search.lower()
    return {name for name in names if text in name.lower()}

"""Matches what a user types against job names and IDs."""

import re
from collections.abc import Collection, Iterable

from esnode.jobs.model.name_patterns import matches_name
from esnode.model.job_states import Phase

_JOB_ID = re.compile(r"[0-9a-z]{26}")
_ABBREVIATION_MIN = 4


def refers_to(text: str, names: Iterable[str]) -> bool:
    """Whether `text` is one of the names, a pod without its namespace, or part of a job ID."""
    text = text.lower()
    return any(
        text in (name, name.rpartition("/")[2]) or _abbreviates(text, name)
        for name in map(str.lower, names)
    )


def is_in_selection(name: str, phase: str, patterns: Collection[str], state: str | None) -> bool:
    """Whether patterns and a state select a job. No pattern or no state means any."""
    is_named = not patterns or any(matches_name(pattern, name) for pattern in patterns)
    if phase == Phase.UNREADABLE:
        return is_named and state is None
    own_state = "queued" if phase in (Phase.QUEUED, Phase.HANDED) else "running"
    return is_named and state in (None, "stopped" if phase == Phase.ENDED else own_state)


def expanded_path(path: str, job_id: str, name: str) -> str:
    """Replace Slurm's `%j` and `%x` in the name of a log file."""
    return path.replace("%j", job_id).replace("%x", name)


def _abbreviates(text: str, name: str) -> bool:
    is_part = name.startswith(text) or name.endswith(text)
    return is_part and len(text) >= _ABBREVIATION_MIN and bool(_JOB_ID.fullmatch(name))

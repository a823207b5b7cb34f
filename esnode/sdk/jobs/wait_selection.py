"""Selects the jobs that a wait covers, on all nodes.

A name or a pattern stands for the caller's runs that `run_selection` selects. An ID, and a name
that only other users' jobs have, resolve as in the commands that change a job. A wait that runs
inside a job never covers that job, which could then never end.

The jobs of a node that does not answer are known from their backups, and from the records of the
nodes that sent them there. Such a node matters only if one of those jobs is selected.
"""

import math
import os
import time
from collections.abc import Collection, Sequence
from functools import cache
from typing import NamedTuple

from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.jobs.model.ids import is_job_id
from esnode.jobs.model.name_patterns import is_pattern, matches_name
from esnode.model.documents.jobs import AnyJob, FoundJobs, JobIdentity
from esnode.model.job_states import OPEN_PHASES, UNSUCCESSFUL_JOB_STATES, JobState, Phase
from esnode.sdk.base.errors import Rejected, TimedOut, Unreachable
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import LocatedJob, find_jobs, located_jobs, query_of, silent_names
from esnode.sdk.jobs.job_runs import fetch_recipe, on_one_clock, run_of, selection_notes
from esnode.sdk.jobs.job_search import check_not_held, locate_job, search_jobs
from esnode.sdk.jobs.jobs import only_job
from esnode.sdk.jobs.run_selection import Recipe, Run, RunSelection, select_runs

_DISCOVERY_POLL_SECONDS = 0.5


class WaitSelection(NamedTuple):
    """The jobs to wait for, and what their results do not say."""

    jobs: list[LocatedJob]
    """Oldest first."""
    notes: list[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _OwnJob:
    """One of the caller's jobs."""

    row: AnyJob
    """The record of the job's latest known owner."""
    located: LocatedJob
    is_unfinished: bool
    silent_node: str = ""
    """The job's node, if that does not answer."""

    @property
    def label(self) -> str:
        return f"{self.row['name']} ({self.row['id']})"


def select_for_wait(
    session: Session,
    texts: Sequence[str],
    *,
    deadline_seconds: float = math.inf,
    is_for_successor: bool = False,
) -> WaitSelection:
    """Resolve names, patterns and IDs. No text selects among all of the caller's jobs.

    With `is_for_successor`, a name leaves out cancelled runs as a pattern does, and never means
    another user's job. A successor would otherwise start, or fail, for the wrong run.

    Raises:
        Rejected: a text matches no job, or only the job in which this process runs.
        TimedOut: the agent has not found its peers by the monotonic time `deadline_seconds`.
        Unreachable: a selected job is on a node that does not answer.
    """
    names = [text for text in texts if not is_job_id(text.lower())]
    own, silent_nodes = (
        _own_jobs(session, names, deadline_seconds) if names or not texts else ([], [])
    )
    enclosing = next((job for job in own if job.is_unfinished and _runs_here(job.row)), None)
    own = [job for job in own if job is not enclosing]
    related = [job for job in own if not (enclosing and _is_earlier_run(job, enclosing))]
    selections = [] if texts else [_select(related, skips_cancelled=True)]
    others: list[LocatedJob] = []
    for text in texts:
        candidates = related if is_pattern(text) else own
        named = [job for job in candidates if text in names and _has_name(job.row, text)]
        # A pattern whose jobs were all cancelled must not count as a success.
        has_other_jobs = not all(job.row.get("is_cancelled") for job in named)
        skips_cancelled = has_other_jobs and (is_for_successor or is_pattern(text))
        selection = _select(named, skips_cancelled=skips_cancelled)
        if selection.runs:
            selections.append(selection)
        elif enclosing and is_pattern(text) and _has_name(enclosing.row, text) and not silent_nodes:
            raise _own_job_refusal(text)
        else:
            found = _resolve_otherwise(session, text, silent_nodes)
            if is_for_successor:
                _check_not_namesake(text, found)
            others += found
    selected_ids = {run.id for selection in selections for run in selection.runs}
    selected = [job for job in own if job.row["id"] in selected_ids]
    for job in selected:
        _check_answers(session, job)

    jobs = {job.id: job for job in (*others, *(job.located for job in selected))}
    notes = [
        *(_silence_note(node) for node in silent_nodes if selections),
        *_ended_notes(selected),
        *dict.fromkeys(note for selection in selections for note in selection_notes(selection)),
    ]
    return WaitSelection([jobs[job_id] for job_id in sorted(jobs)], notes)


def _select(jobs: Sequence[_OwnJob], *, skips_cancelled: bool) -> RunSelection:
    by_id = {job.row["id"]: job for job in jobs}

    @cache
    def recipe_of(run: Run) -> Recipe | None:
        job = by_id[run.id]
        return None if job.silent_node else fetch_recipe(job.located)

    runs = [
        on_one_clock(run_of(job.row, is_unfinished=job.is_unfinished), job.located) for job in jobs
    ]
    return select_runs(runs, recipe_of, skips_cancelled=skips_cancelled)


def _runs_here(record: JobIdentity) -> bool:
    """Whether this process is part of a job. The variable can outlive the job, as in tmux."""
    return record["id"] == os.environ.get("ESNODE_JOB_ID") and record["phase"] != Phase.ENDED


def _is_earlier_run(job: _OwnJob, enclosing: _OwnJob) -> bool:
    """Whether a job is an earlier run of the waiting script, whose failure must not fail this."""
    has_same_name = job.row["name"] == enclosing.row["name"]
    return has_same_name and not job.is_unfinished and job.row["id"] < enclosing.row["id"]


def _own_job_refusal(text: str) -> Rejected:
    return Rejected(
        f"{text!r} matches only the job in which this wait runs, and a job cannot wait for itself. "
        "Name another job."
    )


def _check_not_namesake(text: str, jobs: Sequence[LocatedJob]) -> None:
    for job in jobs:
        if job.other_user and _has_name(job.owner.record, text):
            raise Rejected(
                f"you have no job named {text!r}. To wait for the job of {job.other_user} with "
                f"that name, give its ID: {job.id}"
            )


def check_unambiguous(text: str, selection: WaitSelection) -> None:
    """Raise `InvalidRequest` if `text` is a part of several jobs' IDs, and not their name."""
    if not any(_has_name(job.owner.record, text) for job in selection.jobs):
        only_job(text, [job.id for job in selection.jobs])


def _has_name(row: JobIdentity, text: str) -> bool:
    return matches_name(text, row["name"])


def _resolve_otherwise(session: Session, text: str, silent_nodes: list[str]) -> list[LocatedJob]:
    """Resolve a text that is not the name of any of the caller's jobs."""
    if not is_pattern(text):
        found, _ = search_jobs(session, text)
        found = found or [locate_job(session, text)]  # which raises with the reason
        if others := [job for job in found if not _runs_here(job.owner.record)]:
            return others
        raise _own_job_refusal(text)
    if silent_nodes:
        raise Unreachable(
            f"you have no job named {text!r} on the nodes that responded. It may be on "
            f"{', '.join(silent_nodes)}."
        )
    raise Rejected(f"you have no job named {text!r}. See `esnode jobs --me --all`.")


def _check_answers(session: Session, job: _OwnJob) -> None:
    if job.silent_node:
        check_not_held(session.endpoint, job.row["id"])  # which knows more, from the job's backup
        raise Unreachable(f"the result of {job.label} is unknown: {job.silent_node} is unreachable")


def _silence_note(node: str) -> str:
    return f"note: no answer from {node}; no job of this wait is known to be there"


def _ended_notes(selected: Sequence[_OwnJob]) -> list[str]:
    ended = {job.row["id"]: job for job in selected if job.row["phase"] == Phase.ENDED}.values()
    if len(ended) <= 1:  # each job's result follows anyway
        return [f"note: {job.label} ended{_end_time(job)}, before this wait began" for job in ended]
    first = min(ended, key=lambda job: job.row.get("ended_at") or "")
    return [f"note: {len(ended):,} jobs ended before this wait began, the first{_end_time(first)}"]


def _end_time(job: _OwnJob) -> str:
    return f" at {ended}" if (ended := job.row.get("ended_at")) else ""


def _own_jobs(
    session: Session, names: Sequence[str], deadline_seconds: float
) -> tuple[list[_OwnJob], list[str]]:
    """Return the caller's jobs that may match, and the names of the nodes that do not answer."""
    found = _find_on_all_nodes(session, names, deadline_seconds)
    if warning := found["warning"]:  # without its peers, the agent has no backups either
        if names and not any(map(is_pattern, names)):
            session.note(f"warning: jobs on other nodes are left out: {warning}")
        else:
            raise Unreachable(f"your jobs on the other nodes are unknown: {warning}")
    silent_nodes = silent_names(found)
    jobs = [
        _describe(session, job, silent_nodes)
        for job in located_jobs(session, found, with_held=True)
        if not names or any(_has_name(job.owner.record, name) for name in names)
    ]
    return jobs, silent_nodes


def _find_on_all_nodes(
    session: Session, names: Sequence[str], deadline_seconds: float
) -> FoundJobs:
    """Wait until an agent that has just started knows its peers, or counts them as failed."""
    while True:
        found = find_jobs(session.endpoint, query_of(names, ended=True), is_own=True)
        if not found["is_discovering"]:
            return found
        if (remaining_seconds := deadline_seconds - monotonic_seconds()) <= 0:
            raise TimedOut("the agent has just started, and does not know all nodes' jobs yet")
        time.sleep(min(_DISCOVERY_POLL_SECONDS, remaining_seconds))


def _describe(session: Session, located: LocatedJob, silent_nodes: Collection[str]) -> _OwnJob:
    row = located.owner.record
    is_unfinished = row["phase"] in OPEN_PHASES
    silent_node = ""
    if row["phase"] == JobState.HELD:
        silent_node = located.owner.name
        is_unfinished = row.get("stopped_state") not in UNSUCCESSFUL_JOB_STATES
    elif row["phase"] == Phase.GONE and row.get("to_node") in silent_nodes:
        silent_node = str(row.get("to_node"))  # the job has ended there, or it would have a backup
    elif row["phase"] == Phase.GONE:
        # Either the job moved after its new node was read, or that node has forgotten the job.
        found, _ = search_jobs(session, row["id"])
        is_unfinished = any(job.owner.record["phase"] != Phase.GONE for job in found)
    return _OwnJob(row=row, located=located, is_unfinished=is_unfinished, silent_node=silent_node)

"""Selects many jobs at once, on all nodes."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from esnode.jobs.model.references import is_in_selection
from esnode.model.documents.jobs import AnyJob, FoundJobs
from esnode.model.job_states import Phase
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import LocatedJob, find_jobs, located_jobs, query_of, silent_names


class SelectedJob(NamedTuple):
    """A job's row, and the way to its node."""

    row: AnyJob
    located: LocatedJob


class Selection(NamedTuple):
    """The matching jobs, and the nodes whose jobs are unknown."""

    jobs: list[SelectedJob]
    """Queued jobs come first and from the back, so that cancelling in order starts none of them."""
    unreachable: list[str]


def select_jobs(
    session: Session,
    patterns: Sequence[str],
    users: Collection[str],
    state: str | None,
) -> Selection:
    """Return these users' jobs whose name matches a pattern. No pattern or no state means any.

    Only the state `stopped` selects the jobs that wait for a resume.
    """
    is_stopped = state == "stopped"
    found = find_jobs(session.endpoint, query_of(patterns, users, ended=is_stopped))
    jobs, unreachable = _selection(session, found, patterns, state)
    return Selection(
        [job for job in jobs if not is_stopped or job.row.get("awaits_resume")], unreachable
    )


def select_own_with_ended(session: Session, patterns: Sequence[str] = ()) -> Selection:
    """Return the caller's jobs whose name matches a pattern, whether or not they have ended."""
    found = find_jobs(session.endpoint, query_of(patterns, ended=True), is_own=True)
    return _selection(session, found, patterns, None)


def _selection(
    session: Session, found: FoundJobs, patterns: Sequence[str], state: str | None
) -> Selection:
    jobs = [
        SelectedJob(row, job)
        for job in located_jobs(session, found)
        if (row := job.owner.record)["phase"] != Phase.GONE
        and is_in_selection(row["name"], row["phase"], patterns, state)
    ]
    jobs.sort(key=lambda job: (job.row["phase"] == Phase.QUEUED, job.row["id"]), reverse=True)
    return Selection(jobs, ["the other nodes"] if found["warning"] else silent_names(found))

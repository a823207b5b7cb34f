"""Selects many jobs at once, on all nodes."""

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from esnode.client import AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.jobs.model.references import is_in_selection
from esnode.model.documents.jobs import AnyJob, ClusterJobList, JobListSource
from esnode.model.job_states import OWNED_PHASES, JobState, Phase
from esnode.model.routes.jobs import NODE_JOBS
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.job_search import LOCATE_SECONDS, JobNode, LocatedJob
from esnode.sdk.jobs.jobs import fetch_cluster_jobs


class SelectedJob(NamedTuple):
    """A job's row, and the way to its node."""

    row: AnyJob
    located: LocatedJob


class Selection(NamedTuple):
    """The matching jobs, and the nodes whose jobs are unknown."""

    jobs: list[SelectedJob]
    """Queued jobs come first and from the back, so that cancelling in order starts none of them."""
    unreachable: list[str]


def is_pattern(text: str) -> bool:
    """Whether a job's name has shell wildcards."""
    return any(character in text for character in "*?[")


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

    def rows_of(listing: ClusterJobList, node: JobListSource) -> Iterator[AnyJob]:
        if is_stopped:
            return _stopped_rows_of(session, listing, node, users)
        return _rows_of(session, listing, node, with_ended=False)

    jobs, unreachable = _jobs_of_all_nodes(session, rows_of, is_all=is_stopped)
    selected = [
        job
        for job in jobs
        if job.row["user"] in users
        and is_in_selection(job.row["name"], job.row["phase"], patterns, state)
    ]
    return Selection(selected, unreachable)


def select_with_ended(
    session: Session, patterns: Sequence[str], users: Collection[str]
) -> Selection:
    """Return these users' jobs whose name matches a pattern, whether or not they have ended."""
    jobs, unreachable = _jobs_of_all_nodes(
        session, partial(_rows_of, session, with_ended=True), is_all=False
    )
    selected = [
        job
        for job in jobs
        if job.row["user"] in users and is_in_selection(job.row["name"], "", patterns, None)
    ]
    return Selection(selected, unreachable)


def _jobs_of_all_nodes(
    session: Session,
    rows_of: Callable[[ClusterJobList, JobListSource], Iterator[AnyJob]],
    *,
    is_all: bool,
) -> Selection:
    listing = fetch_cluster_jobs(
        session.endpoint, is_all=is_all, timeout_seconds=LOCATE_SECONDS, may_be_standalone=True
    )
    own_id = listing["nodes"][0]["node"] or ""
    selection = Selection([], ["the other nodes"] if listing.get("warning") else [])
    for node in listing["nodes"]:
        endpoint = session.endpoint_for(via=own_id, to=node["node"] or "")
        try:
            rows = [] if node["trouble"] else list(rows_of(listing, node))
        except (AgentRefused, AgentUnreachable):
            rows = []
            selection.unreachable.append(node["name"])
        if node["trouble"]:
            selection.unreachable.append(node["name"])
        for row in rows:
            owner = JobNode(name=node["name"], endpoint=endpoint, record=row)
            selection.jobs.append(SelectedJob(row, LocatedJob(id=row["id"], nodes=(owner,))))
    selection.jobs.sort(key=lambda job: (job.row["phase"] == Phase.QUEUED, job.row["id"]))
    selection.jobs.reverse()
    return selection


def _stopped_rows_of(
    session: Session, listing: ClusterJobList, node: JobListSource, users: Collection[str]
) -> Iterator[AnyJob]:
    """Only a node's own list says which jobs wait for a resume, so ask if it may have any."""
    if node["more_count"] or any(
        job["state"] != JobState.SUCCEEDED and not job.get("is_cancelled")
        for job in listing["jobs"]
        if job["node"] == node["node"] and job["user"] in users
    ):
        rows = _rows_of(session, listing, node, with_ended=True)
        yield from (row for row in rows if row.get("awaits_resume"))


def _rows_of(
    session: Session, listing: ClusterJobList, node: JobListSource, with_ended: bool
) -> Iterator[AnyJob]:
    """Yield a node's esnode jobs, including those for which the listing had no room."""
    rows: Sequence[AnyJob] = [job for job in listing["jobs"] if job["node"] == node["node"]]
    if node["more_count"] or with_ended:
        node_id = None if node is listing["nodes"][0] else node["node"]
        document = fetch(
            session.endpoint, NODE_JOBS, node_id=node_id, timeout_seconds=LOCATE_SECONDS
        )
        rows = document["jobs"]
    for row in rows:
        is_wanted = row["phase"] in (*OWNED_PHASES, Phase.HANDED) or (
            with_ended and row["phase"] == Phase.ENDED
        )
        if is_wanted and not row.get("scheduler"):
            yield row

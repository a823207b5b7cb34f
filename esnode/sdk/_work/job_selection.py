"""Selects many unfinished jobs at once, on all nodes."""

from collections.abc import Collection, Iterator, Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple

from esnode._fetch import fetch
from esnode.client import AgentRefused, AgentUnreachable
from esnode.readings._job_states import OWNED_PHASES, Phase
from esnode.readings._routes.jobs import NODE_JOBS
from esnode.readings.schemas._jobs import AnyJob, ClusterJobList, JobListSource
from esnode.sdk._base.session import Session
from esnode.sdk._work.job_search import LOCATE_SECONDS, JobNode, LocatedJob
from esnode.sdk._work.jobs import fetch_cluster_jobs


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
    session: Session, patterns: Sequence[str], users: Collection[str], states: Collection[str]
) -> Selection:
    """Return these users' jobs whose name matches a pattern. No pattern or no state means any."""
    listing = fetch_cluster_jobs(
        session.endpoint, is_all=False, timeout_seconds=LOCATE_SECONDS, may_be_standalone=True
    )
    own_id = listing["nodes"][0]["node"] or ""
    selection = Selection([], ["the other nodes"] if listing.get("warning") else [])
    for node in listing["nodes"]:
        endpoint = session.endpoint_for(via=own_id, to=node["node"] or "")
        try:
            rows = [] if node["trouble"] else list(_rows_of(session, listing, node))
        except (AgentRefused, AgentUnreachable):
            rows = []
            selection.unreachable.append(node["name"])
        if node["trouble"]:
            selection.unreachable.append(node["name"])
        for row in rows:
            is_named = any(fnmatchcase(row["name"], pattern.lower()) for pattern in patterns)
            state = "queued" if row["phase"] in (Phase.QUEUED, Phase.HANDED) else "running"
            if row["user"] in users and (is_named or not patterns) and state in (states or [state]):
                owner = JobNode(name=node["name"], endpoint=endpoint, record=row)
                selection.jobs.append(SelectedJob(row, LocatedJob(id=row["id"], nodes=(owner,))))
    selection.jobs.sort(key=lambda job: (job.row["phase"] == Phase.QUEUED, job.row["id"]))
    selection.jobs.reverse()
    return selection


def _rows_of(session: Session, listing: ClusterJobList, node: JobListSource) -> Iterator[AnyJob]:
    """Yield a node's unfinished esnode jobs, including those for which the listing had no room."""
    rows: Sequence[AnyJob] = [job for job in listing["jobs"] if job["node"] == node["node"]]
    if node["more_count"]:
        node_id = None if node is listing["nodes"][0] else node["node"]
        document = fetch(
            session.endpoint, NODE_JOBS, node_id=node_id, timeout_seconds=LOCATE_SECONDS
        )
        rows = document["jobs"]
    for row in rows:
        if row["phase"] in (*OWNED_PHASES, Phase.HANDED) and not row.get("scheduler"):
            yield row

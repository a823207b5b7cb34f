"""Asks the agent's job query, and groups the nodes' records by job.

A job that has migrated has a record on every node that has had it. A job's *epoch* rises when it
changes nodes, so the record with the highest epoch is on its present owner. A job is *held* if its
node is down, so that it is known only from a backup on another node.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import field
from typing import TYPE_CHECKING

import msgspec

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import shortened
from esnode.client.routes import fetch
from esnode.jobs.model.job_query import WORDS_CHARACTERS_MAX, JobQuery
from esnode.jobs.model.name_patterns import has_mistyped_range
from esnode.model.documents.jobs import (
    REMOVED_NODE,
    AnyJob,
    ClusterJob,
    FoundJob,
    FoundJobs,
)
from esnode.model.job_states import SENT_PHASES, JobState, Phase
from esnode.model.routes.jobs import FIND_JOBS
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.jobs.jobs import user_of

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint
    from esnode.sdk.base.session import Session

QUERY_SECONDS = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class JobNode:
    """A node that has or had a job."""

    name: str
    """Empty if only the local agent was queried."""
    endpoint: "AgentEndpoint"
    record: AnyJob
    """The job's document on this node."""
    node_id: str = ""
    """Empty if only the local agent was queried."""
    is_unreachable: bool = False
    """The job was sent to this node, which does not answer. `record` is then the sender's."""

    @property
    def is_remote(self) -> bool:
        """Whether requests to this node are forwarded."""
        return self.endpoint.wrap is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class LocatedJob:
    """A job and the nodes that know it."""

    id: str
    nodes: tuple[JobNode, ...]
    """Oldest epoch first; the last is the owner."""
    unreachable: str = ""
    """The nodes that could not be searched, with the cause."""
    lost_nodes: tuple[str, ...] = ()
    """Nodes that had the job after it started, and are down, removed or have forgotten it."""
    node_names: Mapping[str, str] = field(default_factory=dict)
    """By node ID."""
    other_user: str = ""
    """The job's user, unless that is the caller."""
    found_unix_seconds: float | None = None
    """When the query began, on the clock of the agent that asked the nodes; None if unknown."""

    @property
    def label(self) -> str:
        """Names the job in a plan."""
        return f"job {self.id} of {self.other_user}" if self.other_user else f"job {self.id}"

    @property
    def owner(self) -> JobNode:
        """The node that has the job, or on which the job ended."""
        return self.nodes[-1]


def query_of(
    words: Sequence[str] = (), users: Iterable[str] = (), *, ids: bool = False, ended: bool = False
) -> JobQuery:
    """Build a query. Too many words for one request select every name, so filter the result."""
    for word in filter(has_mistyped_range, words):
        raise InvalidRequest(
            f"the brackets of {shortened(word)!r} hold no range of numbers. Write [10-20] or "
            "[1,5,10-12], with the lower number first and without spaces."
        )
    text = " ".join(words)
    is_usable = len(text) <= WORDS_CHARACTERS_MAX and all(len(word.split()) == 1 for word in words)
    return JobQuery(words=text * is_usable, users=",".join(sorted(users)), ids=ids, ended=ended)


def find_jobs(
    endpoint: "AgentEndpoint",
    query: JobQuery,
    *,
    is_own: bool = False,
    timeout_seconds: float = QUERY_SECONDS,
) -> FoundJobs:
    """Return all nodes' records. `is_own` selects the caller's, whom only the agent may know."""
    parameters = msgspec.to_builtins(query) | {"me": is_own, "wait": timeout_seconds / 2}
    found = fetch(endpoint, FIND_JOBS, query=parameters, timeout_seconds=timeout_seconds)
    if is_own:
        query = msgspec.structs.replace(query, users=found["caller"])
    found["held"] = [
        job
        for job in found["held"]
        if query.selects(job["id"], job["name"], user_of(job), job["phase"])
    ]
    # A removed node matters only until its selected jobs are recovered or cancelled.
    with_held_jobs = {job["node"] for job in found["held"] if job["state"] == JobState.HELD}
    found["silent_nodes"] = [
        node
        for node in found["silent_nodes"]
        if node["trouble"] != REMOVED_NODE or node["node"] in with_held_jobs
    ]
    return found


def silent_names(found: FoundJobs) -> list[str]:
    """Return the names of the nodes whose jobs are unknown."""
    return [node["name"] for node in found["silent_nodes"]]


def unreachable_text(found: FoundJobs) -> str:
    """Name the silent nodes with the reasons; empty if there are none."""
    return ", ".join(f"{node['name']} ({node['trouble']})" for node in found["silent_nodes"])


def located_jobs(
    session: "Session", found: FoundJobs, *, with_held: bool = False
) -> list[LocatedJob]:
    """Group the records by job. `with_held` lets a backup stand in for a silent node's record."""
    rows: list[FoundJob | ClusterJob] = [*found["jobs"], *(found["held"] if with_held else ())]
    # A removed node will never answer, so the sender's record of a job stays the last one.
    silent_ids = {
        node["name"]: node["node"] or ""
        for node in found["silent_nodes"]
        if node["trouble"] != REMOVED_NODE
    }

    def node_of(row: AnyJob, node_id: str, name: str, *, is_unreachable: bool = False) -> JobNode:
        endpoint = session.endpoint_for(via=found["node"] or "", to=node_id)
        return JobNode(
            name=name, endpoint=endpoint, record=row, node_id=node_id, is_unreachable=is_unreachable
        )

    histories: dict[str, list[JobNode]] = {}
    for row in sorted(rows, key=_ownership_order):
        histories.setdefault(row["id"], []).append(
            node_of(row, row["node"] or "", row["node_name"])
        )
    unreachable = unreachable_text(found)
    jobs = []
    for job_id, nodes in histories.items():
        last = nodes[-1].record
        if last["phase"] == Phase.GONE and (name := str(last.get("to_node"))) in silent_ids:
            nodes.append(node_of(last, silent_ids[name], name, is_unreachable=True))
        job = LocatedJob(
            id=job_id,
            nodes=tuple(nodes),
            unreachable=unreachable,
            node_names=found["names"],
            other_user="" if user_of(last) == found["caller"] else user_of(last),
            found_unix_seconds=found.get("clock_unix_seconds"),
        )
        jobs.append(job)
    return jobs


def _ownership_order(row: AnyJob) -> tuple[int, bool, bool]:
    """Sort a job's latest owner last. The source of a move records the same epoch as its target."""
    is_certain = row["phase"] not in (JobState.HELD, Phase.UNREADABLE)
    return row.get("epoch", 0), row["phase"] not in SENT_PHASES, is_certain

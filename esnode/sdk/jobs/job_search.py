"""Finds a job anywhere in the cluster, and routes requests to its node through the agent.

A job that has migrated has a record on every node that has had it. The record with the highest
epoch is on the job's present owner. A job is *held* if its node is down, so that it is known only
from a backup on another node.

Terms:

- A job's *epoch* is the generation of its ownership. It rises when the job changes nodes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import TYPE_CHECKING

from cluster.base import system
from cluster.base.structs import dataclass, replace
from esnode.model.documents.jobs import ClusterJob, JobIdentity, JobLocation
from esnode.model.documents.migrations import JobTrace
from esnode.model.job_states import OWNED_PHASES, JobState, Phase
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.jobs import LOCATE_JOB
from esnode.sdk.base.errors import Rejected, Unreachable
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.jobs import (
    fetch_cluster_jobs,
    fetch_jobs,
    location_hint,
    matching_jobs,
    only_job,
    user_of,
)

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint


LOCATE_SECONDS = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class JobNode:
    """A node that has or had a job."""

    name: str
    """Empty if only the local agent was queried."""
    endpoint: "AgentEndpoint"
    record: JobIdentity
    """The job's document on this node."""

    location: JobLocation | None = None
    """The node's answer to the search; None if only the local agent was queried."""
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

    @property
    def label(self) -> str:
        """Names the job in a plan."""
        return f"job {self.id} of {self.other_user}" if self.other_user else f"job {self.id}"

    @property
    def owner(self) -> JobNode:
        """The node that has the job, or on which the job ended."""
        return self.nodes[-1]


def locate_job(session: Session, text: str, *, with_history: bool = False) -> LocatedJob:
    """Return the job that a name or id refers to; there must be exactly one."""
    jobs, unreachable = search_jobs(session, text, with_history=with_history)
    if not jobs:
        check_not_held(session.endpoint, text)
    if not jobs and unreachable:
        raise Unreachable(
            f"no job {text!r} on the nodes that responded. It may be on {unreachable}."
        )
    if not jobs:
        raise Rejected(f"no job {text!r}. See `esnode jobs --all`.")
    only_job(text, [job.id for job in jobs])
    return jobs[0]


def locate_for_change(session: Session, text: str, *, with_history: bool = False) -> LocatedJob:
    """Like `locate_job`, but say if the job is another user's."""
    job = locate_job(session, text, with_history=with_history)
    if job.other_user:
        note_other_user(session, job.owner.record)
    return job


def note_other_user(session: Session, job: JobIdentity) -> None:
    """Say whose job is about to change, unless it is the caller's."""
    if user := _other_user(job, system.user_name()):
        session.note(f"job {job['id']} ({job['name']}) belongs to {user}")


def held_jobs(endpoint: "AgentEndpoint", text: str) -> list[ClusterJob]:
    """Return the matching jobs whose node is down, and which are known from their backups."""
    return _held_among(_all_jobs(endpoint), text)


def _all_jobs(endpoint: "AgentEndpoint") -> list[ClusterJob]:
    from esnode.client import AgentRefused

    try:
        listing = fetch_cluster_jobs(endpoint, is_all=True, timeout_seconds=LOCATE_SECONDS)
    except AgentRefused:
        return []
    return listing["jobs"]


def _held_among(jobs: list[ClusterJob], text: str) -> list[ClusterJob]:
    held = [job for job in jobs if job["state"] == JobState.HELD]
    return matching_jobs(held, text)


def check_not_held(endpoint: "AgentEndpoint", text: str) -> None:
    """Raise with all that the cluster knows of a job, if the job's node is down."""
    jobs = _all_jobs(endpoint)
    for job in _held_among(jobs, text):
        state = job.get("last_state") or job.get("stopped_state", "queued or running")
        backup = job["backup"]
        holder = "" if backup["is_unprotected"] else "a peer has its spec; "
        raise Unreachable(
            f"job {job['id']} ({job['name']}) is on {job['node_name']}, which is unreachable",
            f"last known: {state}{_last_contact(endpoint, job['node'])}; submitted by "
            f"user {job['user']} at {job['submitted_at'] or 'an unknown time'}",
            f"backup: {holder}{backup['advice']}",
        )
    # No node has a record of a removed node's cancelled job, but the list shows it.
    cancelled = [job for job in jobs if job.get("is_cancelled") and not job.get("scheduler")]
    for job in matching_jobs(cancelled, text):
        raise Rejected(f"job {job['id']} ({job['name']}) was on {job['node_name']}: {job['why']}")


def held_job(endpoint: "AgentEndpoint", job_id: str) -> ClusterJob | None:
    """Return the job's row if its node is down or was removed; None if not, or if unknown."""
    from esnode.client import AgentUnreachable

    try:
        return next(iter(held_jobs(endpoint, job_id)), None)
    except AgentUnreachable:
        return None


def whereabouts(endpoint: "AgentEndpoint", job_id: str, trace: JobTrace, command: str) -> str:
    """Complete "the job ..." for a job that has migrated away, with what to do next."""
    if trace["trouble"] and (job := held_job(endpoint, job_id)):
        return f"is on {job['node_name']}, which is down or was removed; {job['why']}"
    return location_hint(trace, command)


def _last_contact(endpoint: "AgentEndpoint", node_id: str | None) -> str:
    """Say how long ago a node was last heard from; empty if that is unknown."""
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch

    try:
        status = fetch(endpoint, CLUSTER_STATUS)
    except (AgentRefused, AgentUnreachable):
        return ""
    for row in status["nodes"]:
        if row["id"] == node_id and row["last_heard_seconds"] is not None:
            return f", {row['last_heard_seconds']:,.0f} s ago"
    return ""


def search_jobs(
    session: Session, text: str, *, with_history: bool = False
) -> tuple[list[LocatedJob], str]:
    """Return the jobs that a name or id refers to, and the nodes that could not be searched.

    The caller's jobs come first, on all nodes. Among them, or else among the others, an active job
    of the local node takes precedence. If it is the caller's, no other node is asked unless
    `with_history` asks for the nodes that had it before.

    The second result is a text that names those nodes with the reasons; empty if there are none.
    """
    from esnode.client import AgentRefused
    from esnode.client.routes import fetch

    endpoint = session.endpoint
    records = matching_jobs(fetch_jobs(endpoint, text)["jobs"], text)
    caller = system.user_name()
    local = [
        LocatedJob(
            id=record["id"],
            nodes=(JobNode(name="", endpoint=endpoint, record=record),),
            other_user=_other_user(record, caller),
        )
        for record in records
    ]
    is_active = bool(records) and all(record["phase"] in OWNED_PHASES for record in records)
    # Over SSH, only the agent knows who the caller is.
    is_own = endpoint.relay is None and not any(job.other_user for job in local)
    if is_active and (is_own or records[0]["name"] != text.lower()):
        # A job in epoch 1 has never migrated, so no other node has any history of it.
        if len(records) > 1 or not with_history or records[0]["epoch"] == 1:
            return local, ""
        text = records[0]["id"]

    try:
        response = fetch(endpoint, LOCATE_JOB, query={"job": text}, timeout_seconds=LOCATE_SECONDS)
    except AgentRefused as refused:
        if refused.code == "no-cluster":
            return local, ""
        raise
    unreachable = ", ".join(f"{name} ({why})" for name, why in response["unreachable"].items())
    histories = _histories(response["jobs"])
    caller = response.get("caller", caller)
    # The last record of a job's history is that of its latest owner.
    owners = _meant_jobs(
        endpoint,
        [history[-1] for history in histories.values()],
        text,
        caller,
        has_silent_nodes=bool(unreachable),
    )
    if is_active:
        owners = [owner for owner in owners if owner["node"] == response["node"]] or owners

    def node_of(record: JobLocation, *, is_unreachable: bool = False) -> JobNode:
        return JobNode(
            name=record["node_name"],
            endpoint=session.endpoint_for(via=response["node"], to=record["node"]),
            record=record,
            location=record,
            is_unreachable=is_unreachable,
        )

    def nodes_of(history: list[JobLocation]) -> tuple[JobNode, ...]:
        nodes = tuple(map(node_of, history))
        last = history[-1]
        if last["phase"] != Phase.GONE or last["to_name"] not in response["unreachable"]:
            return nodes
        owner: JobLocation = {**last, "node": last["to_node"], "node_name": last["to_name"]}
        return (*nodes, node_of(owner, is_unreachable=True))

    jobs = [
        LocatedJob(
            id=owner["id"],
            nodes=nodes_of(histories[owner["id"]]),
            unreachable=unreachable,
            node_names=response.get("names", {}),
            other_user=_other_user(owner, caller),
        )
        for owner in owners
    ]
    return jobs, unreachable


def _other_user(job: JobIdentity, caller: str) -> str:
    return "" if user_of(job) == caller else user_of(job)


def _meant_jobs(
    endpoint: "AgentEndpoint",
    records: list[JobLocation],
    text: str,
    caller: str,
    *,
    has_silent_nodes: bool,
) -> list[JobLocation]:
    """Choose among all nodes' jobs; return none if the caller's own is on a node that is down."""
    named = [record for record in records if record["name"] == text.lower()]
    has_own_active = any(
        user_of(record) == caller and record["phase"] in OWNED_PHASES for record in named
    )
    if named and has_silent_nodes and not has_own_active:
        listed = _all_jobs(endpoint)
        held = {job["id"] for job in _held_among(listed, text) if job["user"] == caller}
        if held:
            return [record for record in named if record["id"] in held]
    return matching_jobs(records, text, caller=caller)


def _histories(records: list[JobLocation]) -> dict[str, list[JobLocation]]:
    """Group records by job, in the order in which the nodes had the job.

    The source of a migration records the same epoch as the target. It sorts first because it has a
    `to_node`. If the last target is unreachable, a placeholder record stands in for it.
    """
    histories: dict[str, list[JobLocation]] = {}
    for record in sorted(records, key=lambda record: (record["epoch"], not record["to_node"])):
        histories.setdefault(record["id"], []).append(record)
    return histories


def with_lost_nodes(job: LocatedJob) -> LocatedJob:
    """Return the job with `lost_nodes` filled in, so that gaps in its history can be shown."""
    if not job.owner.name:  # only the local agent was queried
        return job
    return replace(
        job,
        lost_nodes=lost_nodes(
            [node.location for node in job.nodes if node.location], job.node_names
        ),
    )


def lost_nodes(history: Sequence[JobLocation], names: Mapping[str, str]) -> tuple[str, ...]:
    """Return the names of the nodes that a job moved to or from, but that have no record of it.

    `history` has one record of the job from each node that reported it, and `names` maps node ids
    to names. A node without a known name is shown by the first 8 characters of its id.
    """
    nodes_with_record = {record["node"] for record in history}

    # A record names the node that the job left for, and the node that it came from.
    visited_names = {
        record["to_node"]: record["to_name"] for record in history if record["to_node"]
    }
    for record in history:
        if (source := record.get("from_node")) and record["earlier_attempts"]:
            visited_names.setdefault(source, names.get(source, source[:8]))
    lost_names = tuple(
        name or node[:8] for node, name in visited_names.items() if node not in nodes_with_record
    )
    if lost_names:
        return lost_names

    # A recovered job has lost its earlier node, even if no record names that node.
    if any(record.get("is_recovered") for record in history):
        return ("the node that the job was recovered from",)
    return ()

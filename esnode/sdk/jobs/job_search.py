"""Finds the one job that a name or an ID means, and says what is known of a job whose node is down.

`found_jobs` explains the terms.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, cast

from cluster.base import system
from cluster.base.structs import replace
from esnode.client import AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.jobs.model.job_query import JobQuery
from esnode.jobs.model.name_patterns import is_pattern
from esnode.model.documents.jobs import AnyJob, ClusterJob, FoundJobs, JobIdentity
from esnode.model.documents.migrations import JobTrace
from esnode.model.job_states import OWNED_PHASES, JobState
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.sdk.base.errors import Rejected, Unreachable
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import (
    JobNode,
    LocatedJob,
    find_jobs,
    located_jobs,
    query_of,
    unreachable_text,
)
from esnode.sdk.jobs.jobs import fetch_jobs, location_hint, matching_jobs, only_job, user_of

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint
    from esnode.model.documents.jobs import FoundJob


def locate_job(session: Session, text: str, *, with_history: bool = False) -> LocatedJob:
    """Return the job that a name or id refers to; there must be exactly one."""
    if is_pattern(text):
        raise Rejected(f"{text!r} is a pattern, but one job is needed here. Give its name or ID.")
    jobs, unreachable = search_jobs(session, text, with_history=with_history)
    if not jobs:
        check_not_held(session.endpoint, text)
    if not jobs and unreachable:
        raise Unreachable(
            f"no job {text!r} on the nodes that responded. It may be on {unreachable}."
        )
    if not jobs:
        raise Rejected(f"no job {text!r}. {_advice_for_unknown(session, text)}")
    only_job(text, [job.id for job in jobs])
    return jobs[0]


def _advice_for_unknown(session: Session, text: str) -> str:
    """`--name lr --each FILE` names its jobs lr-1, lr-2 and so on."""
    pattern = f"{text.lower()}-*"
    query = JobQuery(words=pattern, ended=True, limit=1)
    if (
        text.split() == [text]
        and len(text) < 64
        and find_jobs(session.endpoint, query, is_own=True)["jobs"]
    ):
        return f"For the runs of a sweep, write the pattern '{pattern}'."
    return "See `esnode jobs --all`."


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
    return _held_among(_find(endpoint, text)["held"], text)


def _find(endpoint: "AgentEndpoint", text: str) -> FoundJobs:
    return find_jobs(endpoint, query_of([text], ids=True, ended=True))


def _held_among(jobs: list[ClusterJob], text: str) -> list[ClusterJob]:
    held = [job for job in jobs if job["state"] == JobState.HELD]
    return matching_jobs(held, text)


def check_not_held(endpoint: "AgentEndpoint", text: str) -> None:
    """Raise with all that the cluster knows of a job, if the job's node is down."""
    jobs = _find(endpoint, text)["held"]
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
    try:
        status = fetch(endpoint, CLUSTER_STATUS)
    except AgentRefused, AgentUnreachable:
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

    found = _find(endpoint, text)
    if found["node"] is None:
        if found["is_starting"]:
            raise AgentRefused(found["warning"] or "", status=409, code="starting")
        return local, ""
    jobs = {job.id: job for job in located_jobs(session, found)}
    owners = _meant_jobs([job.owner.record for job in jobs.values()], text, found)
    meant = [jobs[owner["id"]] for owner in owners]
    if is_active:
        meant = [job for job in meant if job.owner.node_id == found["node"]] or meant
    return meant, unreachable_text(found)


def _other_user(job: JobIdentity, caller: str) -> str:
    return "" if user_of(job) == caller else user_of(job)


def _meant_jobs(records: list[AnyJob], text: str, found: FoundJobs) -> list[AnyJob]:
    """Choose among all nodes' jobs; return none if the caller's own is on a node that is down."""
    caller = found["caller"]
    named = [record for record in records if record["name"] == text.lower()]
    has_own_active = any(
        user_of(record) == caller and record["phase"] in OWNED_PHASES for record in named
    )
    held = {job["id"] for job in _held_among(found["held"], text) if job["user"] == caller}
    if named and held and not has_own_active:
        return [record for record in named if record["id"] in held]
    return matching_jobs(records, text, caller=caller)


def with_lost_nodes(job: LocatedJob) -> LocatedJob:
    """Return the job with `lost_nodes` filled in, so that gaps in its history can be shown."""
    if not job.owner.name:  # only the local agent was queried
        return job
    history = [cast("FoundJob", node.record) for node in job.nodes if not node.is_unreachable]
    return replace(job, lost_nodes=lost_nodes(history, job.node_names))


def lost_nodes(history: Sequence["FoundJob"], names: Mapping[str, str]) -> tuple[str, ...]:
    """Return the names of the nodes that a job moved to or from, but that have no record of it.

    `history` has one record of the job from each node that reported it, and `names` maps node ids
    to names. A node without a known name is shown by the first 8 characters of its id.
    """
    nodes_with_record = {record["node"] for record in history}

    # A record names the node that the job left for, and the node that it came from.
    visited_names = {
        node_id: record["to_node"] or node_id[:8]
        for record in history
        if (node_id := record.get("to_node_id"))
    }
    for record in history:
        if (source := record["from_node"]) and record.get("earlier_attempts"):
            visited_names.setdefault(source, names.get(source, source[:8]))
    lost_names = tuple(
        name for node, name in visited_names.items() if node not in nodes_with_record
    )
    if lost_names:
        return lost_names

    # A recovered job has lost its earlier node, even if no record names that node.
    if any(record.get("is_recovered") for record in history):
        return ("the node that the job was recovered from",)
    return ()

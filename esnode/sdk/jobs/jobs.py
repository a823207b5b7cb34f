"""Fetches jobs from an agent, and resolves their names and IDs.

A node keeps the record of a job that has migrated away. The job's *trace* follows such records from
node to node, to the job's last known location.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING

from cluster.base import system
from esnode.jobs.model.job_query import ID_CHARACTERS_MIN
from esnode.model.documents.jobs import ClusterJobList, JobDocument, JobIdentity, NodeJobList
from esnode.model.documents.migrations import JobTrace
from esnode.model.job_states import FINISHED_PHASES, Phase
from esnode.model.routes.jobs import CLUSTER_JOBS, JOB, NODE_JOBS
from esnode.model.routes.migration import JOB_TRACE
from esnode.sdk.base.errors import InvalidRequest, Rejected
from esnode.sdk.jobs.job_filter import EVERY_JOB, JobFilter

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint


JOB_SCHEMA = "esnode.job/"
JOBS_SCHEMA = "esnode.jobs/"
PATH = "/v1/jobs"
TRACE_SCHEMA = "esnode.job_trace/"
TRACE_SECONDS = 30.0
"""The agent queries nodes in turn and waits for unresponsive ones."""
TERMINAL_PHASES = (Phase.ENDED, "forgotten")
_PHASE_TEXTS: dict[str | None, str] = {
    Phase.QUEUED: "is queued on",
    Phase.RUNNING: "is running on",
    Phase.STOPPING: "is stopping on",
    Phase.ENDED: "ended on",
    Phase.HANDED: "is migrating from",
}
WATCH_SECONDS = 0.5
WATCH_ELSEWHERE_SECONDS = 2.0
"""Slower, because each poll queries other nodes."""
LISTING_SECONDS = 15.0
"""The agent waits 5 s for its peers, and another request may be ahead of this one."""


def _is_finished_with_name(job: JobIdentity, text: str) -> bool:
    return job["name"] == text and job["phase"] in FINISHED_PHASES


_MATCHERS: tuple[Callable[[JobIdentity, str], bool], ...] = (
    lambda job, text: job["id"] == text,
    lambda job, text: job["name"] == text and job["phase"] not in FINISHED_PHASES,
    _is_finished_with_name,
    lambda job, text: len(text) >= ID_CHARACTERS_MIN and job["id"].endswith(text),
    lambda job, text: len(text) >= ID_CHARACTERS_MIN and job["id"].startswith(text),
)
"""Matchers in order of precedence."""


def fetch_jobs(endpoint: "AgentEndpoint", text: str = "") -> NodeJobList:
    """Fetch the jobs of the agent's node, or at least those to which a name or an ID may refer."""
    from esnode.client.routes import fetch

    return fetch(endpoint, NODE_JOBS, query={"job": text} if text else None)


def fetch_cluster_jobs(
    endpoint: "AgentEndpoint",
    *,
    is_all: bool,
    timeout_seconds: float,
    may_be_standalone: bool = False,
    job_id: str = "",
    wanted: JobFilter = EVERY_JOB,
) -> ClusterJobList:
    """Return the jobs of all nodes.

    Args:
        is_all: include finished jobs.
        may_be_standalone: outside a cluster, list this node's jobs instead of failing.
        job_id: the agent may leave out all other jobs.
        wanted: only these jobs.
    """
    from esnode.client.routes import fetch

    query = {"standalone": may_be_standalone, "all": is_all, "job": job_id or None}
    query |= wanted.query
    listing = fetch(endpoint, CLUSTER_JOBS, query=query, timeout_seconds=timeout_seconds)
    # The agent applies no filter by name for a caller who sees only their own names.
    return listing | {"jobs": wanted.select(listing["jobs"])} if wanted != EVERY_JOB else listing


def user_of(job: JobIdentity) -> str:
    """Return a job's user; empty if its record names none."""
    return str(job.get("user") or "")


def matching_jobs[Job: JobIdentity](
    jobs: Sequence[Job], text: str, *, caller: str | None = None
) -> list[Job]:
    """Return the jobs that a name, an id or part of an id most likely refers to.

    The caller's jobs come first, even if they have ended. The default is this process's user.
    """
    text = text.lower()
    caller = caller or system.user_name()
    if any(user_of(job) == caller and job["name"] == text for job in jobs):
        jobs = [job for job in jobs if user_of(job) == caller or job["id"] == text]
    for matches in _MATCHERS:
        if not (matching := [job for job in jobs if matches(job, text)]):
            continue
        if matches is _is_finished_with_name:
            # Ids begin with their time: of ended jobs with one name, the latest is meant.
            return [max(matching, key=lambda job: job["id"])]
        return matching
    return []


def only_job(text: str, ids: Sequence[str]) -> str:
    """Return the single id that matched."""
    if len(ids) > 1:
        shown = ", ".join(ids[:5])
        raise InvalidRequest(f"{text!r} names {len(ids)} jobs: {shown}; give more of the id")
    return ids[0]


def find_job(endpoint: "AgentEndpoint", text: str) -> str:
    """Return the id of a job that this node has or had; exactly one must match."""
    return find_record(endpoint, text)["id"]


def find_record(endpoint: "AgentEndpoint", text: str) -> JobIdentity:
    """Return this node's record of a job; exactly one must match."""
    matches = matching_jobs(fetch_jobs(endpoint, text)["jobs"], text)
    if not matches:
        raise Rejected(f"no job {text!r} on this node; see `esnode jobs --all`")
    only_job(text, [job["id"] for job in matches])
    return matches[0]


def fetch_job(endpoint: "AgentEndpoint", job_id: str) -> JobDocument:
    """Fetch the full document of a job."""
    from esnode.client.routes import fetch

    return fetch(endpoint, JOB, job_id)


def fetch_trace(endpoint: "AgentEndpoint", job_id: str) -> JobTrace:
    """Fetch the last known node and state of a job."""
    from esnode.client.routes import fetch

    return fetch(endpoint, JOB_TRACE, job_id, timeout_seconds=TRACE_SECONDS)


def trace_line(trace: JobTrace) -> str:
    """Describe a job's location, to follow the words "the job"."""
    node = trace["node_name"]
    if trace["trouble"]:
        return f"was sent to {node}: {trace['trouble']}"
    return f"{_PHASE_TEXTS.get(trace['phase'], 'migrated away from')} {node}"


def location_hint(trace: JobTrace, command: str) -> str:
    """Describe a job's location and, if the trace succeeded, the command to run there."""
    return trace_line(trace) + ("" if trace["trouble"] else f": run `{command}` there")


@contextlib.contextmanager
def explain_if_migrated(
    endpoint: "AgentEndpoint", job_id: str, command: str, *, to: str | None = None
) -> Iterator[None]:
    """Add the job's location to the error if a request fails because the job migrated.

    `command` is suggested unless the job has ended or is already on node `to`.
    """
    from esnode.client import AgentForbids, AgentRefused

    try:
        yield
    except AgentForbids:
        raise
    except AgentRefused as refused:
        if refused.status != 409 or fetch_job(endpoint, job_id)["phase"] != Phase.GONE:
            raise
        trace = fetch_trace(endpoint, job_id)
        is_obeyed = trace["phase"] in TERMINAL_PHASES or to == trace["node_name"]
        where = trace_line(trace) if is_obeyed else location_hint(trace, command)
        line = f"job {job_id} ({trace['name']}) {where}"
        raise AgentRefused(line, status=refused.status, code=refused.code) from None

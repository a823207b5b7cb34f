"""Fetches jobs from an agent, resolves their names and IDs, and follows them to their end.

A node keeps the record of a job that has migrated away. The job's *trace* follows such records from
node to node, to the job's last known location.

Terms:

- A job is in phase `handed` while it migrates away from a node, and `gone` once it has left.
- The JSON key `trouble` holds an error message, and is empty if there is none.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from esnode.runtime.clock import monotonic_seconds
from esnode.sdk._errors import InvalidRequest, Rejected, TimedOut, Unreachable
from esnode.sdk._progress import OnProgress, Progress

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint


JOB_SCHEMA = "esnode.job/"
JOBS_SCHEMA = "esnode.jobs/"
PATH = "/v1/jobs"
ID_CHARACTERS_MIN = 3
"""Shortest accepted id prefix or suffix."""
_FINISHED_PHASES = ("ended", "gone", "declined")
TRACE_SCHEMA = "esnode.job_trace/"
TRACE_SECONDS = 30.0
"""The agent queries nodes in turn and waits for unresponsive ones."""
TERMINAL_PHASES = ("ended", "forgotten")
_PHASE_TEXTS = {
    "queued": "is queued on",
    "running": "is running on",
    "stopping": "is stopping on",
    "ended": "ended on",
    "handed": "is migrating from",
}
WATCH_SECONDS = 0.5
WATCH_ELSEWHERE_SECONDS = 2.0
"""Slower, because each poll queries other nodes."""


def _is_finished_with_name(job: dict[str, Any], text: str) -> bool:
    return bool(job["name"] == text and job["phase"] in _FINISHED_PHASES)


_MATCHERS: tuple[Callable[[dict[str, Any], str], bool], ...] = (
    lambda job, text: job["id"] == text,
    lambda job, text: job["name"] == text and job["phase"] not in _FINISHED_PHASES,
    _is_finished_with_name,
    lambda job, text: len(text) >= ID_CHARACTERS_MIN and job["id"].endswith(text),
    lambda job, text: len(text) >= ID_CHARACTERS_MIN and job["id"].startswith(text),
)
"""Matchers in order of precedence."""


def fetch_jobs(endpoint: "AgentEndpoint") -> dict[str, Any]:
    """Fetch all jobs of the agent's node."""
    from esnode.client import AgentRefused, request_document

    try:
        return request_document(endpoint, PATH, schema=JOBS_SCHEMA)
    except AgentRefused as error:
        if error.status == 404 and not error.code:
            raise Unreachable(
                f"the agent at {endpoint.shown} is too old to run jobs: update it"
            ) from None
        raise


def matching_jobs(jobs: Sequence[dict[str, Any]], text: str) -> list[dict[str, Any]]:
    """Return the jobs that a name, an id or part of an id most likely refers to."""
    text = text.lower()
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
    matches = matching_jobs(fetch_jobs(endpoint)["jobs"], text)
    if not matches:
        raise Rejected(f"no job {text!r} on this node; see `esnode jobs --all`")
    return only_job(text, [job["id"] for job in matches])


def fetch_job(endpoint: "AgentEndpoint", job_id: str) -> dict[str, Any]:
    """Fetch the full document of a job."""
    from esnode.client import request_document

    return request_document(endpoint, f"{PATH}/{job_id}", schema=JOB_SCHEMA)


def fetch_trace(endpoint: "AgentEndpoint", job_id: str) -> dict[str, Any]:
    """Fetch the last known node and state of a job."""
    from esnode.client import request_document

    path = f"{PATH}/{job_id}/trace"
    return request_document(endpoint, path, schema=TRACE_SCHEMA, timeout_seconds=TRACE_SECONDS)


def trace_line(trace: dict[str, Any]) -> str:
    """Describe a job's location, to follow the words "the job"."""
    node = trace["node_name"]
    if trace["trouble"]:
        return f"was sent to {node}: {trace['trouble']}"
    return f"{_PHASE_TEXTS.get(trace['phase'], 'migrated away from')} {node}"


def location_hint(trace: dict[str, Any], command: str) -> str:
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
        if refused.status != 409 or fetch_job(endpoint, job_id)["phase"] != "gone":
            raise
        trace = fetch_trace(endpoint, job_id)
        is_obeyed = trace["phase"] in TERMINAL_PHASES or to == trace["node_name"]
        where = trace_line(trace) if is_obeyed else location_hint(trace, command)
        line = f"job {job_id} ({trace['name']}) {where}"
        raise AgentRefused(line, status=refused.status, code=refused.code) from None


def wait_until_ended(
    endpoint: "AgentEndpoint",
    job_id: str,
    seconds: float,
    on_progress: OnProgress | None,
    *,
    fetch: "Callable[[AgentEndpoint, str], dict[str, Any]]" = fetch_job,
    elsewhere_seconds: float = WATCH_ELSEWHERE_SECONDS,
) -> dict[str, Any]:
    """Wait until a job that the node has or had ends, on any node; return its document."""
    from esnode.client import AgentUnreachable

    deadline = monotonic_seconds() + seconds
    reported = ""
    while True:
        pause_seconds = WATCH_SECONDS
        try:
            document = fetch(endpoint, job_id)
            # The job has migrated away. Follow it, and report its state on the other node.
            if document["phase"] == "gone":
                pause_seconds = elsewhere_seconds
                trace = fetch_trace(endpoint, job_id)
                status_text = trace_line(trace)
                document |= {
                    "phase": trace["phase"],
                    "state": trace["result"] or "lost",
                    "result": trace["result"],
                    "reason": trace["reason"] or trace["trouble"],
                    "to_node": trace["node_name"],
                }
            else:
                status_text = str(document["state"])
        except AgentUnreachable:  # jobs survive an agent restart
            status_text = "the agent does not answer"
        else:
            if document["phase"] in TERMINAL_PHASES:
                return document
        if on_progress and status_text != reported:
            on_progress(Progress(kind="waiting", message=status_text))
            reported = status_text
        if (remaining_seconds := deadline - monotonic_seconds()) <= 0:
            raise TimedOut(f"job {job_id} has not ended within {seconds:g} s: {status_text}")
        time.sleep(min(pause_seconds, remaining_seconds))

"""Traces a job that migrated away from this node."""

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from esnode.cli.job.client import PATH, fetch_job

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

SCHEMA = "esnode.job_trace/"
TIMEOUT_SECONDS = 30.0
"""The agent queries nodes in turn and waits for unresponsive ones."""
TERMINAL_PHASES = ("ended", "forgotten")
"""Terminal phases."""
_WORDS = {
    "queued": "is queued on",
    "running": "is running on",
    "stopping": "is stopping on",
    "ended": "ended on",
    "handed": "is migrating from",
}


def fetch_trace(door: "AgentEndpoint", job_id: str) -> dict[str, Any]:
    """Fetch the last known node and state of a job."""
    from esnode.client import request_document

    path = f"{PATH}/{job_id}/trace"
    return request_document(door, path, schema=SCHEMA, timeout_seconds=TIMEOUT_SECONDS)


def trace_line(found: dict[str, Any]) -> str:
    """Describe a job's location, to follow the words "the job"."""
    node = found["node_name"]
    if found["trouble"]:
        return f"migrated to {node}: {found['trouble']}"
    return f"{_WORDS.get(found['phase'], 'migrated away from')} {node}"


def location_hint(found: dict[str, Any], command: str) -> str:
    """Describe a job's location and, if the trace succeeded, the command to run there."""
    return trace_line(found) + ("" if found["trouble"] else f": run `{command}` there")


@contextlib.contextmanager
def explain_if_migrated(
    door: "AgentEndpoint", job_id: str, command: str, *, to: str | None = None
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
        if refused.status != 409 or fetch_job(door, job_id)["phase"] != "gone":
            raise
        trace = fetch_trace(door, job_id)
        is_obeyed = trace["phase"] in TERMINAL_PHASES or to == trace["node_name"]
        where = trace_line(trace) if is_obeyed else location_hint(trace, command)
        line = f"job {job_id} ({trace['name']}) {where}"
        raise AgentRefused(line, status=refused.status, code=refused.code) from None

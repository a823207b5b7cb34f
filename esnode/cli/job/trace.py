"""Where a job that has left this node is now, for every command that is asked about it here.

Its own file because people ask where they handed a job in, and it may have gone on since.
"""

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from esnode.cli.job.client import PATH, fetch_job

if TYPE_CHECKING:
    from esnode.client import Door

SCHEMA = "esnode.job_trace/"
TIMEOUT_SECONDS = 30.0
"""The agent asks one node after another, and waits for those that are silent."""
OVER = ("ended", "forgotten")
"""Nothing follows any more."""
_WORDS = {
    "queued": "waits at",
    "running": "runs at",
    "stopping": "is stopping at",
    "ended": "has ended at",
    "handed": "is on its way from",
}


def fetch_trace(door: "Door", job_id: str) -> dict[str, Any]:
    """The last node to which a job could be followed, and how it is there."""
    from esnode.client import ask

    path = f"{PATH}/{job_id}/trace"
    return ask(door, path, schema=SCHEMA, timeout_seconds=TIMEOUT_SECONDS)


def trace_line(found: dict[str, Any]) -> str:
    """The same as what follows "it"."""
    node = found["node_name"]
    if found["trouble"]:
        return f"has gone to {node}: {found['trouble']}"
    return f"{_WORDS.get(found['phase'], 'has gone on from')} {node}"


def there(found: dict[str, Any], command: str) -> str:
    """Where it is, with what to type there; nothing to type where nobody knows it there."""
    return trace_line(found) + ("" if found["trouble"] else f": `{command}` there")


@contextlib.contextmanager
def saying_where(
    door: "Door", job_id: str, command: str, *, to: str | None = None
) -> Iterator[None]:
    """An order that is refused because the job has left says where to give it, and how.

    Where it is `to` already there is no order to give.

    Raises:
        AgentRefused: it is refused, for this or another reason.
    """
    from esnode.client import AgentForbids, AgentRefused

    try:
        yield
    except AgentForbids:
        raise
    except AgentRefused as refused:
        if refused.status != 409 or fetch_job(door, job_id)["phase"] != "gone":
            raise
        found = fetch_trace(door, job_id)
        is_obeyed = found["phase"] in OVER or to == found["node_name"]
        where = trace_line(found) if is_obeyed else there(found, command)
        line = f"job {job_id} ({found['name']}) {where}"
        raise AgentRefused(line, status=refused.status, code=refused.code) from None

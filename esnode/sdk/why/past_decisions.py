"""Reads a subject's entries in the audit logs of the selected node and of the job's other nodes.

A user who may not read a node's log still gets the entries about their own job, from the agent.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass
from esnode.client import AgentEndpoint, AgentRefused
from esnode.client.routes import fetch
from esnode.control.audit import AuditEntry, reader
from esnode.model.routes.control import AUDIT_ENTRIES
from esnode.sdk.why.explanation import Explanation

if TYPE_CHECKING:
    from esnode.model.routes.route import Query

_TIMEOUT_SECONDS = 15.0


@dataclass(frozen=True, slots=True, kw_only=True)
class PastDecisions:
    """The newest audit entries about a subject, oldest first."""

    entries: tuple[AuditEntry, ...]
    remote_entries: tuple[AuditEntry, ...]
    """The job's entries on other nodes; `file` is the node's name."""
    source: str
    """Where the selected node's entries were looked for."""
    gap: str
    """Why the selected node's entries are missing; empty if they are not."""


def read_log_folder(folder: Path, explanation: Explanation, count: int) -> PastDecisions:
    """Read the audit log of this machine, which needs no agent."""
    try:
        entries = reader.entries_about(folder, explanation.subject.meanings, count)
    except PermissionError:
        if explanation.error:  # the agent has given no answer either
            raise
        if (own := _own_job_entries(explanation)) is not None:
            return _joined(own, explanation, count, "the audit log")
        gap = f"past decisions are missing: only the agent's user and root may read {folder}"
        return _joined([], explanation, count, "the records that you may read", gap)
    return _joined(entries, explanation, count, str(folder))


def fetch_log(endpoint: AgentEndpoint, explanation: Explanation, count: int) -> PastDecisions:
    """Fetch the audit log of another machine from its agent."""
    source = "the node's audit log"
    query: Query = {"about": ",".join(explanation.subject.meanings), "count": count}
    try:
        log = fetch(endpoint, AUDIT_ENTRIES, query=query, timeout_seconds=_TIMEOUT_SECONDS)
    except AgentRefused as error:
        if (own := _own_job_entries(explanation)) is not None:
            return _joined(own, explanation, count, source)
        reason = "the agent is too old to serve them" if error.status == 404 else error
        gap = f"past decisions of this node are missing: {reason}"
        return _joined([], explanation, count, source, gap)
    entries = [AuditEntry(file="", line_number=0, fields=row) for row in log["entries"]]
    return _joined(entries, explanation, count, source)


def _own_job_entries(explanation: Explanation) -> list[AuditEntry] | None:
    """Return the job's entries on the selected node; None if its agent withheld them."""
    answers = [answer for answer in explanation.answers if not answer.node.is_remote]
    if not explanation.answers or any(answer.error is not None for answer in answers):
        return None
    return [entry for answer in answers for entry in answer.entries]


def _joined(
    local: Sequence[AuditEntry], explanation: Explanation, count: int, source: str, gap: str = ""
) -> PastDecisions:
    remote = tuple(
        entry for answer in explanation.answers if answer.node.is_remote for entry in answer.entries
    )
    entries = sorted([*local, *remote], key=lambda entry: entry.text("at")) if remote else local
    return PastDecisions(
        entries=tuple(entries[-count:]), remote_entries=remote, source=source, gap=gap
    )

"""Freezes in the cluster status, and the nodes that do not follow them."""

from collections.abc import Iterator, Sequence

from cluster.base.members import PRESUMED_UP_STATES
from cluster.power.freeze import Freeze, freeze_of
from cluster.status.conditions import ConditionKind
from esnode.federation.status.rows import NodeRow
from esnode.model.codes import WarningCode
from esnode.model.documents.cluster import ClusterWarning, FreezeStatus

_SPREAD_SECONDS = 60.0
"""Every reachable node has synchronized its operator log after this long."""


def describe_freeze(freeze: Freeze) -> FreezeStatus:
    """Return a freeze as JSON."""
    return {
        "rack": freeze.rack,
        "except_racks": list(freeze.except_racks),
        "reason": freeze.reason,
        "operator": freeze.operator,
        "since_unix_seconds": freeze.since_unix_seconds,
    }


def freeze_warnings(
    freezes: Sequence[Freeze], rows: Sequence[NodeRow], now_unix_seconds: float
) -> Iterator[ClusterWarning]:
    """Yield a notice for each freeze, and a warning for each live node that ignores one."""

    def warning(
        code: str, severity: str, subject: str, text: str, freeze: Freeze
    ) -> ClusterWarning:
        return {
            "code": str(code),
            "severity": severity,
            "subject": subject,
            "text": text,
            "since_seconds": round(max(0.0, now_unix_seconds - freeze.since_unix_seconds), 1),
        }

    for active in freezes:
        code = WarningCode.RACK_FROZEN if active.rack else WarningCode.CLUSTER_FROZEN
        exceptions = f", except {', '.join(active.except_racks)}" if active.except_racks else ""
        text = f"frozen by operator '{active.operator}' ({active.reason}){exceptions}"
        yield warning(code, "info", active.rack or "cluster", text, active)

    # A node confirms a freeze with a flag, which gets `_SPREAD_SECONDS` to arrive.
    for row in rows:
        freeze = freeze_of(freezes, row.rack)
        if freeze is None or row.state is None or row.status not in PRESUMED_UP_STATES:
            continue
        is_overdue = now_unix_seconds - freeze.since_unix_seconds > _SPREAD_SECONDS
        if ConditionKind.FROZEN in row.state.flags or not is_overdue:
            continue
        text = "has not confirmed the freeze; compare `esnode cluster log` on that node"
        yield warning(WarningCode.FREEZE_IGNORED, "warning", row.name, text, freeze)

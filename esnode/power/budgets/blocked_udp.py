"""Advice about members that were declared failed, but answer on TCP, and so still draw power."""

from collections.abc import Collection, Iterable

from cluster.base.ids import NodeId
from esnode.base.inputs.errors import shortened_list
from esnode.power.budgets.inventory import InventoryNode


def udp_advice(machines: Iterable[InventoryNode], node_ids: Collection[NodeId | None]) -> str:
    """Return the advice that replaces `--powered-off` if one of these nodes runs; else empty."""
    names = [node.name for node in machines if node.is_udp_blocked and node.node_id in node_ids]
    if not names:
        return ""
    verb = "is running and answers" if len(names) == 1 else "are running and answer"
    return (
        f"{shortened_list(names)} {verb} on TCP, but not on UDP; allow UDP both ways on the "
        "cluster port"
    )

"""The most that nodes can draw: the lower of their shares and their hardware's maximum.

A maximum is what a node last reported, and the node may since have returned with more hardware.
Callers that enforce a bound therefore never count a node below what its running agent would keep
to. They use no maximum for a budget cut or a limit on the caps, which the node may have missed.
"""

from collections.abc import Collection, Iterable, Mapping
from math import ceil

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.portions import Portions

Maxima = Mapping[NodeId, float]
"""Each node's draw at its highest limits, at the inlet. A node with an unknown one is left out."""


def highest_draw_watts(
    share_watts: int,
    nodes: Collection[NodeId],
    maxima: Maxima,
    slots: Iterable[Slot],
    portions: Portions,
) -> int:
    """Return the most that nodes with these shares together can put on a domain, above floors."""
    if not nodes or any(node_id not in maxima for node_id in nodes):
        return share_watts
    floors = {slot.node_id: slot.floor_watts for slot in slots}
    hardware_watts = sum(
        max(0, portions.of(node_id).on_circuit(ceil(maxima[node_id])) - floors.get(node_id, 0))
        for node_id in nodes
    )
    return min(share_watts, hardware_watts)

"""A claim: a prepared change that alters nothing, and locks one free slot for one node.

Two joins to one slot on different branches of the log would let two nodes use one floor. A join
that no person supervises is therefore signed only when every node of the budget has acknowledged
its claim and one of them reports no other pending change. Of two competing claims, that node has
seen the other, or acknowledges it later, when all nodes know the first.

The node is named in the removal of a slot that does not exist, which every agent accepts.
"""

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.power.ledger.commands import ChangePrepared, Slot
from cluster.power.units import PowerDomainId

_PREFIX = "claim:"


def claim_slot(domain_id: PowerDomainId, slot: Slot, node_id: NodeId) -> ChangePrepared:
    """Return the change that claims a slot for a node."""
    unchanged = Slot(name=slot.name, floor_watts=slot.floor_watts)
    return ChangePrepared(
        domain_id=domain_id, slots=(unchanged,), removed=(_PREFIX + node_id.hex(),)
    )


def claimant_of(change: ChangePrepared) -> NodeId | None:
    """Return the node for which a change claims its slot; None for any other change."""
    if len(change.slots) != 1 or len(change.removed) != 1:
        return None
    unprefixed, _, digits = change.removed[0].partition(_PREFIX)
    if unprefixed:
        return None  # the removal of a real slot
    try:
        return NodeId.parse(digits)
    except Malformed:
        return None

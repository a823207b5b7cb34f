"""Decodes the state that a member last gossiped."""

from cluster.base.errors import Malformed
from cluster.gossip.view import MemberView
from cluster.rack.model import NodeState
from cluster.rack.wire import decode_node_state


def state_of(member: MemberView) -> NodeState | None:
    """Return a member's latest state; None if missing, malformed or the member is quarantined."""
    if member.state is None or member.is_quarantined:
        return None
    try:
        return decode_node_state(member.state)
    except Malformed:
        return None

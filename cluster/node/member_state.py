"""Decodes the state that a member last gossiped."""

from functools import lru_cache
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed
from cluster.status.model import NodeState
from cluster.status.wire import decode_node_state

if TYPE_CHECKING:
    from cluster.gossip.view import MemberView


def state_of(member: MemberView) -> NodeState | None:
    """Return a member's latest state; None if missing, malformed or the member is quarantined."""
    if member.state is None or member.is_quarantined:
        return None
    return _decoded(member.state)


@lru_cache(maxsize=256)
def _decoded(encoded: bytes) -> NodeState | None:
    """Decode a state once: several controllers read it at every tick."""
    try:
        return decode_node_state(encoded)
    except Malformed:
        return None

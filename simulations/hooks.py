"""Observer callbacks for fleet events. Callbacks must not modify the fleet."""

from collections.abc import Callable
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.gossip.effects import MemberChanged
from cluster.gossip.messages import Address
from simulations.node import Node


@dataclass(slots=True)
class Hooks:
    """Callbacks by event type."""

    sent: list[Callable[[Node, Address, bytes], None]] = field(default_factory=list)
    """A node sent a datagram."""
    changed: list[Callable[[Node, MemberChanged], None]] = field(default_factory=list)
    """A member's status changed in a node's view."""
    removed: list[Callable[[Node, NodeId], None]] = field(default_factory=list)
    """A node received a removal record."""
    learned: list[Callable[[Node], None]] = field(default_factory=list)
    """A node persisted new membership records."""
    stepped: list[Callable[[Node], None]] = field(default_factory=list)
    """A node finished handling an input."""

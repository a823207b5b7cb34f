"""The inputs of the device planner, other than readings and claims."""

from collections.abc import Collection, Mapping
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class CapPolicy:
    """The planner's input from other features. The governor builds one on each tick."""

    is_frozen: bool = False
    """The cap is divided equally, and never above a device's original limit."""
    is_static: bool = False
    """The driver is too slow to follow demand, so the cap is divided equally."""
    keeps_originals: bool = False
    """A peer does not enforce yet, so `power_raise_limits` waits."""
    weights: Mapping[str, int] = field(default_factory=dict)
    """Each device's share under contention; 1 by default."""
    slot_floor_watts: int | None = None
    may_pool: bool = True
    """Whether every member would learn this node's draw, so that it can pool its allowance."""
    older_peers: Collection[NodeId] = ()
    """Peers that would compute other targets from a gain."""
    observers: Collection[NodeId] = ()
    """Peers in shadow mode."""
    is_leaving: bool = False
    """The node is about to stop trading, and keeps at most an equal share."""
    is_vacant: bool = False
    """No more work is expected, so the node asks for its floor only."""

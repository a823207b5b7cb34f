"""Blocks sends until a new incarnation number is persisted.

Gossip repairs dropped datagrams, whereas reusing a number after a crash would be equivocation.
"""

from collections.abc import Iterable

from cluster.gossip.effects import PersistEpoch, Send
from cluster.gossip.inputs import Input
from cluster.membership.peer import Effect, Peer
from cluster.node.state_writer import ClusterStateWriter


class EpochGate:
    """Wraps a `Peer`, dropping its sends while an incarnation write is pending."""

    def __init__(self, peer: Peer, writing: ClusterStateWriter) -> None:
        self._peer = peer
        self._writing = writing

    def receive(self, came: Input, now: float) -> list[Effect]:
        """Handle a network input."""
        return drop_blocked_sends(self._peer.receive(came, now), self._writing)

    def advance(self, now: float) -> list[Effect]:
        """Run due timers."""
        return drop_blocked_sends(self._peer.advance(now), self._writing)

    def deadline(self) -> float | None:
        """Return when `advance` is next due."""
        return self._peer.deadline()


def drop_blocked_sends(effects: Iterable[Effect], writing: ClusterStateWriter) -> list[Effect]:
    """Filter out sends that would use an unpersisted incarnation number."""
    kept: list[Effect] = []
    is_mute = writing.is_mute
    for effect in effects:
        is_mute = is_mute or isinstance(effect, PersistEpoch)
        if not (is_mute and isinstance(effect, Send)):
            kept.append(effect)
    return kept

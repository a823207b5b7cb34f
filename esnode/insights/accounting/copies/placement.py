"""Decides which peers hold a node's copies. No I/O.

Moving a copy sends all its days again, and leaves an old copy behind. A holder therefore stays
until it is no member any more, declines, or has been silent for an hour.
"""

import hashlib
from collections.abc import Iterable, Mapping

import msgspec

from cluster.base.ids import NodeId
from esnode.federation.peers import PeerNode

HOLDERS_COUNT = 2
SILENT_SECONDS_MAX = 3600.0


class Holder(msgspec.Struct):
    """A peer that has taken this node's copy. Field names are stored."""

    rack: str
    silent_seconds: float = 0.0
    """For how long updates have failed. Time in which this node's agent was down does not count."""

    def add_silence(self, seconds: float) -> None:
        """Count more time without an update. A lost holder's record no longer changes."""
        self.silent_seconds = min(self.silent_seconds + seconds, SILENT_SECONDS_MAX)

    @property
    def is_lost(self) -> bool:
        """Whether the holder is to be replaced."""
        return self.silent_seconds >= SILENT_SECONDS_MAX


def needs_holder(holders: Mapping[NodeId, Holder], own_rack: str, rack: str | None = None) -> bool:
    """Whether a peer in `rack` should get a copy; without `rack`, whether some peer might.

    A node whose holders are from before the cluster had a second rack gets a third one there.
    """
    racks = [holder.rack for holder in holders.values() if not holder.is_lost]
    return len(racks) < HOLDERS_COUNT or (set(racks) == {own_rack} and rack != own_rack)


def without_replaced(holders: Mapping[NodeId, Holder]) -> dict[NodeId, Holder]:
    """Drop the lost holders once there are enough others. Until then, they may still return."""
    staying = {node_id: holder for node_id, holder in holders.items() if not holder.is_lost}
    return staying if len(staying) >= HOLDERS_COUNT else dict(holders)


def ranked(own: PeerNode, peers: Iterable[PeerNode]) -> list[PeerNode]:
    """Order the candidates: other racks first, and differently on each node to spread the load."""

    def rank(peer: PeerNode) -> tuple[bool, bytes]:
        return peer.rack == own.rack, hashlib.sha256(own.node_id + peer.node_id).digest()

    return sorted(peers, key=rank)

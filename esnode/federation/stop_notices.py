"""Notifies peers that this agent stops on purpose, so that they record no failure.

A node that leaves its cluster names the user who asked for that. Its own timeline leaves with it.
"""

from collections.abc import Callable, Iterable

from cluster.identity.chains import NodeIdentity
from cluster.migration.messages import printable
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.events import ClusterEvents
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX, ask_peers

STOP_NOTICE_RPC = "agent-stopping/1"
LEAVE_NOTICE_RPC = "node-leaving/1"
"""The request is the name of the user."""
_USER_BYTES_MAX = 256
_SECONDS_MAX = 0.5


class StopNotices:
    """Sends this agent's notice and records those of peers. Failure detection is unaffected."""

    def __init__(
        self,
        events: ClusterEvents,
        peers: ClusterPeers,
        publish_stop: Callable[[], None] | None = None,
    ) -> None:
        self._events = events
        self._peers = peers
        self._publish_stop = publish_stop

    async def announce(self) -> None:
        """Notify a few peers, rack first. The merged timeline applies their record to all nodes."""
        if self._peers.own() is not None and self._publish_stop is not None:
            self._publish_stop()
        await self._notify_nearest(STOP_NOTICE_RPC, b"")

    async def announce_leave(self, user: str) -> None:
        """Tell the nearest peers which user made this node leave."""
        await self._notify_nearest(LEAVE_NOTICE_RPC, user.encode(errors="replace"))

    async def answer_leave(self, peer: NodeIdentity, request: bytes) -> Iterable[bytes]:
        """Record in the timeline who made a peer leave."""
        user = printable(request[:_USER_BYTES_MAX].decode(errors="replace"))
        reason = f"requested by {user}"
        self._events.add(
            "member", peer.name, subject_id=peer.node_id, after="leaving", reason=reason
        )
        return [b"ok"]

    async def _notify_nearest(self, kind: str, request: bytes) -> None:
        if (own := self._peers.own()) is None:
            return
        live = [peer for peer in self._peers.members() if peer.is_live]
        nearest = sorted(live, key=lambda peer: peer.rack != own.rack)[:CONCURRENT_REQUESTS_MAX]
        await ask_peers(self._peers, nearest, kind, request, bytes, all_seconds=_SECONDS_MAX)

    async def answer(self, peer: NodeIdentity, request: bytes) -> Iterable[bytes]:
        """Record the calling node's stop."""
        self._events.record_stop(peer.node_id, peer.name)
        return [b"ok"]

"""Notifies peers that this agent stops on purpose, so that they record no failure.

A node that leaves its cluster names the user who asked for that. Its own timeline leaves with it.
"""

from collections.abc import Callable

from cluster.base.rows import printable
from cluster.identity.chains import NodeIdentity
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import NOTHING, as_constant, as_text
from esnode.federation.events import ClusterEvents
from esnode.federation.fanout import CONCURRENT_REQUESTS_MAX
from esnode.federation.peers import PeerNode

_USER_BYTES_MAX = 256
STOP_NOTICE = Call("agent-stopping/1", NOTHING, as_constant(b"ok"))
LEAVE_NOTICE = Call("node-leaving/1", as_text(_USER_BYTES_MAX), as_constant(b"ok"))
"""The request is the name of the user."""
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
        await STOP_NOTICE.ask_each(self._peers, self._nearest(), None, all_seconds=_SECONDS_MAX)

    async def announce_leave(self, user: str) -> None:
        """Tell the nearest peers which user made this node leave."""
        await LEAVE_NOTICE.ask_each(self._peers, self._nearest(), user, all_seconds=_SECONDS_MAX)

    def answer(self, peer: NodeIdentity, request: None) -> None:
        """Record the calling node's stop."""
        self._events.record_stop(peer.node_id, peer.name)

    def answer_leave(self, peer: NodeIdentity, user: str) -> None:
        """Record in the timeline who made a peer leave."""
        reason = f"requested by {printable(user)}"
        self._events.add(
            "member", peer.name, subject_id=peer.node_id, after="leaving", reason=reason
        )

    def _nearest(self) -> list[PeerNode]:
        if (own := self._peers.own()) is None:
            return []
        live = [peer for peer in self._peers.members() if peer.is_live]
        return sorted(live, key=lambda peer: peer.rack != own.rack)[:CONCURRENT_REQUESTS_MAX]

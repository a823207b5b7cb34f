"""Graceful leave with acknowledgements, since a broadcast alone can be lost on exit."""

import math
import random
from typing import TYPE_CHECKING

from cluster.gossip.effects import LeaveEnded
from cluster.gossip.failure_detector import FailureDetector
from cluster.gossip.local_node import LocalMember
from cluster.gossip.members import MemberList
from cluster.gossip.outbox import Outbox
from cluster.gossip.settings import GossipSettings

if TYPE_CHECKING:
    from cluster.base.ids import NodeId

_RETRY_SECONDS = 0.3


class GracefulLeave:
    """Resends the leave statement until selected peers acknowledge it."""

    def __init__(
        self,
        *,
        own: LocalMember,
        settings: GossipSettings,
        outbox: Outbox,
        members: MemberList,
        detector: FailureDetector,
    ) -> None:
        self._own = own
        self._settings = settings
        self._outbox = outbox
        self._members = members
        self._detector = detector
        self._peers: dict[NodeId, None] = {}
        self._nonces: dict[int, NodeId] = {}
        self._asked_count = 0
        self._ends_seconds = math.inf
        self.due_seconds = math.inf
        self.has_started = False
        self.is_over = False

    def begin(self, rng: random.Random, now: float) -> None:
        """Select peers and send them the leave statement."""
        peers = self._members.draw(rng, self._settings.leave_peers_count)
        self._peers = {member.node_id: None for member in peers}
        self._asked_count = len(peers)
        self._ends_seconds = now + self._settings.leave_seconds
        self.has_started = True
        self.advance(now)

    def advance(self, now: float) -> None:
        """Resend to peers that have not acknowledged, until the timeout."""
        if now >= self._ends_seconds or not self._peers:
            self._end()
            return
        self.due_seconds = min(self._ends_seconds, now + _RETRY_SECONDS)
        for node_id in self._peers:
            member = self._members.get(node_id)
            if member is not None:
                nonce = self._detector.send_ping(member, [self._own.member], now)
                if nonce is not None:
                    self._nonces[nonce] = node_id

    def handle_ack(self, nonce: int) -> None:
        """Record a peer's acknowledgement of the leave."""
        peer = self._nonces.get(nonce)
        if peer is None or self.is_over:
            return
        self._peers.pop(peer, None)
        if not self._peers:
            self._end()

    def _end(self) -> None:
        self.is_over = True
        self.due_seconds = math.inf
        informed_count = self._asked_count - len(self._peers)
        self._outbox.emit(LeaveEnded(informed_count=informed_count))

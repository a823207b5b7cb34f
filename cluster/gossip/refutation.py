"""Refutation of suspicions, recovery from a stale incarnation and duplicate key detection.

A *claim* is another member's signed statement that this node is suspect or has failed. It names one
version of this node's *member record*. A version starts with the *incarnation*, a number that is
stored on disk and rises with each start of the agent.

A node refutes a claim by signing a higher version of its member record. If it sees a record of its
own that is newer than its current one, or has the same version and other content, its disk was
rolled back or another process has its key. It then moves to a higher incarnation, with backoff, so
that two clones do not outbid each other at full speed.
"""

import math
import random

from cluster.gossip.broadcast_queue import BroadcastPriority
from cluster.gossip.contacts import Reconnector
from cluster.gossip.effects import Equivocated, PersistEpoch
from cluster.gossip.entry import RecordSlot
from cluster.gossip.failure_detector import FailureDetector
from cluster.gossip.local_node import LocalMember
from cluster.gossip.messages import Statement, Version
from cluster.gossip.outbox import Outbox
from cluster.gossip.settings import GossipSettings
from cluster.gossip.state_merge import StateMerger
from cluster.gossip.suspicions import SuspicionTracker

_WAIT_MIN_SECONDS = 1.0
_WAIT_MAX_SECONDS = 60.0
_RESET_SECONDS = 300.0
"""The backoff resets after this long without a conflict."""
_CONTESTED_COUNT = 3


class IncarnationBackoff:
    """Applies backoff to incarnation increases caused by conflicting records of the local node."""

    def __init__(self) -> None:
        self._seen: Version | None = None
        self._count = 0
        self._last_seconds = -math.inf
        self._earliest_seconds = -math.inf

    @property
    def due_seconds(self) -> float:
        """When the pending incarnation increase is allowed."""
        return math.inf if self._seen is None else self._earliest_seconds

    def is_contested(self, now: float) -> bool:
        """Whether repeated recent conflicts show that another process uses this node's key."""
        return self._count >= _CONTESTED_COUNT and now - self._last_seconds <= _RESET_SECONDS

    def record_version(self, seen: Version) -> None:
        """Record a version signed with the local key by an unknown incarnation."""
        self._seen = seen if self._seen is None else max(seen, self._seen)

    def take(self, now: float) -> Version | None:
        """Pop the version to supersede, if the backoff has elapsed."""
        version = self._seen
        if version is None or now < self._earliest_seconds:
            return None
        self._seen = None
        if now - self._last_seconds > _RESET_SECONDS:
            self._count = 0
        self._count += 1
        self._last_seconds = now
        # No delay before the second increase: the first version seen may not be the newest.
        wait = 0.0 if self._count < 2 else _WAIT_MIN_SECONDS * 2.0 ** min(self._count - 2, 10)
        self._earliest_seconds = now + min(wait, _WAIT_MAX_SECONDS)
        return version


class Refuter:
    """Refutes claims against the local node."""

    def __init__(
        self,
        *,
        own: LocalMember,
        settings: GossipSettings,
        outbox: Outbox,
        merger: StateMerger,
        suspicions: SuspicionTracker,
        detector: FailureDetector,
        reconnector: Reconnector,
        rng: random.Random,
    ) -> None:
        self._own = own
        self._settings = settings
        self._outbox = outbox
        self._merger = merger
        self._suspicions = suspicions
        self._detector = detector
        self._reconnector = reconnector
        self._rng = rng
        self._backoff = IncarnationBackoff()

    def is_contested(self, now: float) -> bool:
        """Whether another process appears to use this node's key."""
        return self._backoff.is_contested(now)

    @property
    def due_seconds(self) -> float:
        """When the next incarnation increase is due."""
        return self._backoff.due_seconds

    def advance(self, now: float) -> None:
        """Supersede a conflicting incarnation, or refute a pending suspicion."""
        version = self._merger.conflicting_version
        self._merger.conflicting_version = None
        if version is not None:
            self._backoff.record_version(version)
        accused_by = self._suspicions.accused_by
        self._suspicions.accused_by = None
        superseded = self._backoff.take(now)
        if superseded is not None:
            entry = self._merger.records.get(RecordSlot.MEMBER, self._own.node_id)
            if entry is not None and (entry.is_equivocal or self._backoff.is_contested(now)):
                self._outbox.emit(Equivocated(node_id=self._own.node_id, proof=entry.statements))
            statement = self._own.supersede(superseded)
            self._outbox.emit(PersistEpoch(epoch=self._own.epoch))
            self.announce(statement)
        elif accused_by is not None:
            self._detector.health.was_accused()
            self._reconnector.reconnect_soon(now)
            self.announce(self._own.refute())

    def announce(self, statement: Statement) -> None:
        """Broadcast a statement and send it directly to up to `direct_members_max` members."""
        self._merger.records.put(statement)
        self._outbox.broadcast(statement, BroadcastPriority.CLAIM)
        members = self._merger.members
        for member in members.draw(self._rng, self._settings.direct_members_max):
            if member.address is not None:
                self._outbox.send(member.address, [statement])

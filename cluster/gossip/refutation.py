"""A node speaks up for itself: it refutes, outlives what it forgot, and says so to all at once.

Its own file because nobody else may raise its version, and because here is where it notices that
somebody else goes on with its key. It must not know who accused it, or why.
"""

import math
import random

from cluster.gossip.broadcast_queue import Urgency
from cluster.gossip.contacts import Contacts
from cluster.gossip.effects import Equivocated, PersistEpoch
from cluster.gossip.entry import Slot
from cluster.gossip.failure_detector import Detector
from cluster.gossip.local_node import Own
from cluster.gossip.messages import Statement, Version
from cluster.gossip.outbox import Outbox
from cluster.gossip.settings import GossipSettings
from cluster.gossip.state_merge import Beliefs
from cluster.gossip.suspicions import Doubts

_WAIT_MIN_SECONDS = 1.0
_WAIT_MAX_SECONDS = 60.0
_CALM_SECONDS = 300.0
"""After so long it counts as the first time again."""
_CONTESTED_COUNT = 3


class Rebirth:
    """Holds what was heard of other lives of this node until it may be outlived."""

    def __init__(self) -> None:
        self._seen: Version | None = None
        self._count = 0
        self._last_seconds = -math.inf
        self._earliest_seconds = -math.inf

    @property
    def due_seconds(self) -> float:
        """When there is something to be outlived."""
        return math.inf if self._seen is None else self._earliest_seconds

    def is_contested(self, now: float) -> bool:
        """Whether somebody else goes on with this node's key, or did a few minutes ago."""
        return self._count >= _CONTESTED_COUNT and now - self._last_seconds <= _CALM_SECONDS

    def hear(self, seen: Version) -> None:
        """A life that this node does not know of has said something."""
        self._seen = seen if self._seen is None else max(seen, self._seen)

    def take(self, now: float) -> Version | None:
        """What is to be outlived now."""
        seen = self._seen
        if seen is None or now < self._earliest_seconds:
            return None
        self._seen = None
        if now - self._last_seconds > _CALM_SECONDS:
            self._count = 0
        self._count += 1
        self._last_seconds = now
        # The second is quick too: what is heard first need not be the newest.
        wait = 0.0 if self._count < 2 else _WAIT_MIN_SECONDS * 2.0 ** min(self._count - 2, 10)
        self._earliest_seconds = now + min(wait, _WAIT_MAX_SECONDS)
        return seen


class Defence:
    """Of one node."""

    def __init__(
        self,
        *,
        own: Own,
        settings: GossipSettings,
        outbox: Outbox,
        beliefs: Beliefs,
        doubts: Doubts,
        detector: Detector,
        contacts: Contacts,
        rng: random.Random,
    ) -> None:
        self._own = own
        self._settings = settings
        self._outbox = outbox
        self._beliefs = beliefs
        self._doubts = doubts
        self._detector = detector
        self._contacts = contacts
        self._rng = rng
        self._rebirth = Rebirth()

    def is_contested(self, now: float) -> bool:
        """Whether somebody else goes on with this node's key."""
        return self._rebirth.is_contested(now)

    @property
    def due_seconds(self) -> float:
        """When another life is to be outlived."""
        return self._rebirth.due_seconds

    def advance(self, now: float) -> None:
        """Refute whoever says that we are not here; outlive a life of ours that we forgot."""
        heard, self._beliefs.outlived = self._beliefs.outlived, None
        if heard is not None:
            self._rebirth.hear(heard)
        accused_by, self._doubts.accused_by = self._doubts.accused_by, None
        outlived = self._rebirth.take(now)
        if outlived is not None:
            held = self._beliefs.records.get(Slot.MEMBER, self._own.node_id)
            if held is not None and (held.is_equivocal or self._rebirth.is_contested(now)):
                self._outbox.emit(Equivocated(node_id=self._own.node_id, proof=held.statements))
            statement = self._own.outlive(outlived)
            self._outbox.emit(PersistEpoch(epoch=self._own.epoch))
            self.announce(statement)
        elif accused_by is not None:
            self._detector.health.was_accused()
            self._contacts.hurry(now)
            self.announce(self._own.refute())

    def announce(self, statement: Statement) -> None:
        """Say it to everybody at once, as far as that is possible, and let it be repeated."""
        self._beliefs.records.put(statement)
        self._outbox.spread(statement, Urgency.CLAIM)
        members = self._beliefs.members
        for member in members.draw(self._rng, self._settings.direct_members_max):
            if member.address is not None:
                self._outbox.send(member.address, [statement])

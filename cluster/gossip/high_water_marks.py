"""Which versions to keep on disk, said now and then.

Its own file because what is kept protects the next life from the past, not this one from anything.
It must not know how or where it is kept.
"""

import math

from cluster.base.ids import NodeId
from cluster.gossip.effects import Head, PersistHeads
from cluster.gossip.members import Members
from cluster.gossip.outbox import Outbox
from cluster.gossip.settings import GossipSettings

_SOON_SECONDS = 3.0
"""Long enough that a mass join is written once or twice."""


class HeadsKept:
    """The newest versions of every origin, as they were last handed over."""

    def __init__(
        self,
        *,
        settings: GossipSettings,
        outbox: Outbox,
        members: Members,
        floors: dict[NodeId, Head],
    ) -> None:
        self._interval_seconds = settings.persist_interval_seconds
        self._outbox = outbox
        self._members = members
        self._floors = floors
        self._heads: tuple[Head, ...] = ()
        self._known_count = 0
        self._partings_total = 0
        self.due_seconds = math.inf

    def start(self, now: float) -> None:
        """Nothing is new yet."""
        self.due_seconds = now + self._interval_seconds

    def notice(self, now: float) -> None:
        """Somebody has come or left: a crash soon after must not lose the way to the others, nor
        make one that has left look as if it were missing.
        """
        if self._members.partings_total > self._partings_total:
            self._partings_total = self._members.partings_total
            self.due_seconds = now
        if len(self._members) > self._known_count:
            self._known_count = len(self._members)
            self.due_seconds = min(self.due_seconds, now + _SOON_SECONDS)

    def advance(self, now: float) -> None:
        """Hand them over, if there is anything new."""
        self.due_seconds = now + self._interval_seconds
        heads = self._members.heads(self._floors)
        if heads != self._heads:
            self._heads = heads
            self._outbox.emit(PersistHeads(heads=heads))

"""Periodic persistence of peer versions, for replay protection across restarts.

A node's *high-water mark* has the highest versions of its member record and of its state that this
node has seen. After a restart, a record or state below the stored mark is rejected as a replay.
"""

import math

from cluster.base.ids import NodeId
from cluster.gossip.effects import HighWaterMark, PersistHighWaterMarks
from cluster.gossip.members import MemberList
from cluster.gossip.outbox import Outbox
from cluster.gossip.settings import GossipSettings

_SOON_SECONDS = 3.0
"""Batches a mass join into one or two writes."""


class HighWaterMarkWriter:
    """Schedules writes of each member's highest known versions."""

    def __init__(
        self,
        *,
        settings: GossipSettings,
        outbox: Outbox,
        members: MemberList,
        stored_marks: dict[NodeId, HighWaterMark],
    ) -> None:
        self._interval_seconds = settings.persist_interval_seconds
        self._outbox = outbox
        self._members = members
        self._stored_marks = stored_marks
        self._written_marks: tuple[HighWaterMark, ...] = ()
        self._known_count = 0
        self._leaves_total = 0
        self.due_seconds = math.inf

    def start(self, now: float) -> None:
        """Schedule the first write."""
        self.due_seconds = now + self._interval_seconds

    def check_membership(self, now: float) -> None:
        """Write early after a join or leave, so that a crash does not lose the change."""
        if self._members.leaves_total > self._leaves_total:
            self._leaves_total = self._members.leaves_total
            self.due_seconds = now
        if len(self._members) > self._known_count:
            self._known_count = len(self._members)
            self.due_seconds = min(self.due_seconds, now + _SOON_SECONDS)

    def advance(self, now: float) -> None:
        """Request a write if any version changed."""
        self.due_seconds = now + self._interval_seconds
        marks = self._members.high_water_marks(self._stored_marks)
        if marks != self._written_marks:
            self._written_marks = marks
            self._outbox.emit(PersistHighWaterMarks(marks=marks))

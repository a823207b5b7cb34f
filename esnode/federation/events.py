"""Bounded log of the cluster events that this agent observed.

Slow subscribers never block gossip; they catch up from the retained events.
"""

from collections import deque
from collections.abc import Callable, Sequence

import trio

from cluster.base.ids import NodeId
from cluster.gossip.effects import Equivocated, MemberChanged, Paused
from cluster.membership.peer import Alarm, Effect, LocalNodeExcluded, OperatorRecordAccepted
from esnode.federation.operator_text import record_line
from esnode.runtime.documents import Document
from esnode.runtime.times import utc_text

RETAINED_EVENTS = 1000


class ClusterEvents:
    """Recent cluster events since the agent started."""

    def __init__(self, unix_clock: Callable[[], float]) -> None:
        self._unix_clock = unix_clock
        self._events: deque[Document] = deque(maxlen=RETAINED_EVENTS)
        self._number = int(unix_clock() * 1000)
        """Seeded from the clock, so subscribers miss no events across an agent restart."""
        self._changed = trio.Event()
        self._own_name: str | None = None
        self.is_closed = False

    def begin(self, own_name: str, reason: str) -> None:
        """Record that membership started, and attribute later local events to `own_name`."""
        self._own_name = own_name
        self.add("self", own_name, after="alive", reason=reason)

    def record_effect(self, effect: Effect, name_of: Callable[[NodeId], str]) -> Document | None:
        """Record an event for an effect; return None if it is not relevant to operators."""
        match effect:
            case MemberChanged(node_id=node_id, before=before, after=after, reason=reason):
                return self.add(
                    "member",
                    name_of(node_id),
                    subject_id=node_id,
                    before=None if before is None else str(before),
                    after=str(after),
                    reason=reason,
                )
            case Equivocated(node_id=node_id):
                reason = (
                    "sent conflicting messages with one sequence number; its telemetry is ignored"
                )
                name = name_of(node_id)
                return self.add("equivocation", name, subject_id=node_id, reason=reason)
            case Paused(pause_seconds=seconds):
                reason = (
                    f"this node was paused for {seconds:.1f} s; failure detection is "
                    "briefly suspended"
                )
                return self.add("pause", "self", reason=reason)
            case OperatorRecordAccepted(record=record):
                return self.add("operator", "cluster", reason=record_line(record, name_of))
            case LocalNodeExcluded(reason=reason):
                return self.add("self", "self", after="removed", reason=reason)
            case Alarm(line=line):
                return self.add("alarm", "cluster", reason=line)
            case _:
                return None

    def add(
        self,
        kind: str,
        subject: str,
        *,
        subject_id: NodeId | None = None,
        before: str | None = None,
        after: str | None = None,
        reason: str = "",
        jobs: Sequence[str] = (),
        step: str | None = None,
    ) -> Document:
        """Append an event and wake subscribers. A job event's `step` also prefixes its reason."""
        self._number += 1
        now = self._unix_clock()
        event: Document = {
            "id": self._number,
            "at": utc_text(now),
            "unix_seconds": round(now, 3),
            "kind": kind,
            "subject": subject,
            "subject_id": None if subject_id is None else subject_id.hex(),
            "node": self._node_of(kind, subject),
            "before": before,
            "after": after,
            "step": step,
            "reason": reason if step is None else f"{step}: {reason}",
            "jobs": list(jobs),
        }
        self._events.append(event)
        changed, self._changed = self._changed, trio.Event()
        changed.set()
        return event

    def _node_of(self, kind: str, subject: str) -> str | None:
        """Return the node that an event concerns; None for cluster-wide events."""
        if kind in ("member", "equivocation"):
            return subject
        return None if subject == "cluster" else self._own_name

    def after(self, number: int) -> Sequence[Document]:
        """Return events after this ID, or all events if it is in the future (clock set back)."""
        if number > self._number:
            number = 0
        return [event for event in self._events if int(str(event["id"])) > number]

    async def newer(self, number: int) -> Sequence[Document]:
        """Wait for events after this ID; return an empty list on shutdown."""
        while not self.is_closed:
            events = self.after(number)
            if events:
                return events
            await self._changed.wait()
        return []

    def close(self) -> None:
        """Release all subscribers for shutdown."""
        self.is_closed = True
        self._changed.set()

"""Bounded log of the cluster events that this agent observed.

Slow subscribers never block gossip; they catch up from the retained events.

A member's *incarnation* is a number that rises whenever its agent starts again.
"""

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import trio

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.gossip.effects import Equivocated, MemberChanged, Paused
from cluster.identity.operator_records import SignedRecord
from esnode.base.times import utc_text
from esnode.federation.operator_text import OperatorNameLookup, record_line
from esnode.model.codes import EventMessage, default_event_code
from esnode.model.documents.events import ClusterEvent
from esnode.model.readings.gpu_labels import with_indices

if TYPE_CHECKING:
    from cluster.membership.peer import Effect

RETAINED_EVENTS = 1000
CLEAN_STOP_SECONDS = 120.0
"""How long after a stop notice the node's suspicion and failure are attributed to the stop."""
_CATCH_UP_SECONDS = 60.0
"""How long after its start an agent is assumed to be learning the cluster's past."""
_SAME_SYNC_SECONDS = 0.5
"""A status that arrives this soon after the member itself is older than the first contact."""
_ROUNDING_SECONDS = 2.0
"""Records carry whole seconds; a record this recent is ordered by its arrival."""


class ClusterEvents:
    """Recent cluster events since the agent started."""

    def __init__(
        self,
        unix_clock: Callable[[], float],
        incarnation_of: Callable[[NodeId], int | None] = lambda node_id: None,
    ) -> None:
        self._unix_clock = unix_clock
        self._incarnation_of = incarnation_of
        self._events: deque[ClusterEvent] = deque(maxlen=RETAINED_EVENTS)
        self._number = int(unix_clock() * 1000)
        """Seeded from the clock, so subscribers miss no events across an agent restart."""
        self._changed = trio.Event()
        self._own_name: str | None = None
        self._started_unix_seconds = -math.inf
        self._first_seen_unix_seconds: dict[NodeId, float] = {}
        """When each member was first seen, for those first seen while this agent caught up."""
        self._unreported: set[NodeId] = set()
        """Members that are down since first contact, or since a clean stop."""
        self._stops: dict[NodeId, tuple[float, int | None]] = {}
        """The time of each stop notice, and the incarnation that sent it."""
        self.gpu_names: Mapping[str, str] = {}
        """The index of each of this node's GPUs, by UUID. Events name GPUs as the tables do."""
        self.is_closed = False

    def begin(self, own_name: str, reason: str) -> None:
        """Record that membership started, and attribute later local events to `own_name`."""
        self._own_name = own_name
        self._started_unix_seconds = self._unix_clock()
        self.add("self", own_name, after="alive", reason=reason)

    def record_stop(self, node_id: NodeId, name: str) -> None:
        """Record that a peer's agent announced a clean stop. Repeats are ignored."""
        if not self._has_stopped(node_id):
            reason = "the agent was shut down; its jobs and caps stay in place"
            self.add("member", name, subject_id=node_id, after="stopped", reason=reason)
            self._stops[node_id] = self._unix_clock(), self._incarnation_of(node_id)

    def _has_stopped(self, node_id: NodeId) -> bool:
        """Whether the node's current incarnation has just announced its stop."""
        stopped_unix_seconds, incarnation = self._stops.get(node_id, (-math.inf, None))
        is_recent = self._unix_clock() - stopped_unix_seconds < CLEAN_STOP_SECONDS
        return is_recent and incarnation == self._incarnation_of(node_id)

    def record_effect(
        self,
        effect: Effect,
        name_of: Callable[[NodeId], str],
        operator_of: OperatorNameLookup | None = None,
    ) -> ClusterEvent | None:
        """Record an event for an effect; return None if it is irrelevant, or is old news."""
        from cluster.membership.peer import Alarm, LocalNodeExcluded, OperatorRecordAccepted

        match effect:
            case MemberChanged():
                return self._record_member(effect, name_of(effect.node_id))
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
                return self._record_operator(record, record_line(record, name_of, operator_of))
            case LocalNodeExcluded(reason=reason):
                return self.add("self", "self", after="removed", reason=reason)
            case Alarm(line=line):
                return self.add("alarm", "cluster", reason=line)
            case _:
                return None

    def _record_member(self, change: MemberChanged, name: str) -> ClusterEvent | None:
        """Record a change of status, unless it predates this agent or follows a clean stop."""
        node_id = change.node_id
        now = self._unix_clock()
        before = None if change.before is None else str(change.before)
        if change.after is MemberState.ALIVE:
            # A first sighting just after the agent's start is only this agent catching up.
            if before is None and now - self._started_unix_seconds < _CATCH_UP_SECONDS:
                self._first_seen_unix_seconds[node_id] = now
            # If the member's stop was not recorded as a failure, show its return as one from
            # "stopped".
            stop = self._stops.pop(node_id, None)
            if stop is not None and change.reason == "restarted" and node_id in self._unreported:
                before = "stopped"
            self._unreported.discard(node_id)
        else:
            # A change that arrives together with the first sighting happened before this agent ran.
            first_seen = self._first_seen_unix_seconds.pop(node_id, -math.inf)
            is_old = now - first_seen < _SAME_SYNC_SECONDS
            is_down = change.after in (MemberState.SUSPECT, MemberState.FAILED)
            is_explained = is_down and (node_id in self._unreported or self._has_stopped(node_id))
            if is_old or is_explained:
                self._unreported.add(node_id)
                return None
        return self.add(
            "member",
            name,
            subject_id=node_id,
            before=before,
            after=str(change.after),
            reason=change.reason,
        )

    def _record_operator(self, signed: SignedRecord, line: str) -> ClusterEvent | None:
        """Record a command at the time that it was signed, unless that was before this start."""
        now = self._unix_clock()
        written = signed.record.written_unix_seconds
        is_catching_up = now - self._started_unix_seconds < _CATCH_UP_SECONDS
        if is_catching_up and written < self._started_unix_seconds - _ROUNDING_SECONDS:
            return None
        at = written if written < now - _ROUNDING_SECONDS else now
        event = self.add("operator", "cluster", reason=line, at_unix_seconds=at)
        event["record"] = signed.hash.hex()[:16]
        return event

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
        at_unix_seconds: float | None = None,
    ) -> ClusterEvent:
        """Append an event and wake subscribers. A job event's `step` also prefixes its reason.

        The event's code is that of `reason`, if that is an `EventMessage`.
        """
        if not isinstance(reason, EventMessage):
            reason = EventMessage(reason, default_event_code(kind, step or after))
        text = with_indices(str(reason), self.gpu_names)
        self._number += 1
        now = self._unix_clock() if at_unix_seconds is None else at_unix_seconds
        event: ClusterEvent = {
            "id": self._number,
            "at": utc_text(now),
            "unix_seconds": round(now, 3),
            "kind": kind,
            "code": reason.code.value,
            "subject": subject,
            "subject_id": None if subject_id is None else subject_id.hex(),
            "node": self._node_of(kind, subject),
            "before": before,
            "after": after,
            "step": step,
            "reason": text if step is None else f"{step}: {text}",
            "jobs": list(jobs),
            "rack_change": reason.rack_change,
        }
        if step is not None:
            event["step_reason"] = text
        self._events.append(event)
        changed = self._changed
        self._changed = trio.Event()
        changed.set()
        return event

    def _node_of(self, kind: str, subject: str) -> str | None:
        """Return the node that an event concerns; None for cluster-wide events."""
        if kind in ("member", "equivocation"):
            return subject
        return None if subject == "cluster" else self._own_name

    def after(self, number: int) -> Sequence[ClusterEvent]:
        """Return events after this ID, or all events if it is in the future (clock set back)."""
        if number > self._number:
            number = 0
        return [event for event in self._events if int(str(event["id"])) > number]

    async def newer(self, number: int) -> Sequence[ClusterEvent]:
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

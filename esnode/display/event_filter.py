"""Selects cluster events by type, and reduces each migration to one line."""

from collections.abc import Iterable, Mapping
from typing import Any

from esnode.readings.codes import EventCode
from esnode.readings.older_agents import event_code

EVENT_TYPES = (
    "alarm", "control", "equivocation", "gpu", "heat", "job", "member", "migration", "operator",
    "pause", "policy", "power", "rca", "risk",
)  # fmt: skip

_Event = Mapping[str, Any]
_OUTCOMES = (
    EventCode.MIGRATION_COMPLETED,
    EventCode.MIGRATION_ABORTED,
    EventCode.MIGRATION_RETURNED,
)
_AT_DESTINATION = (EventCode.MIGRATION_RECEIVED, EventCode.MIGRATION_DECLINED)
_MIGRATION_CODES = (
    *_OUTCOMES,
    *_AT_DESTINATION,
    EventCode.MIGRATION_ADVANCED,
    EventCode.REPLACEMENT_ADVANCED,
)


def event_type(event: _Event) -> str:
    """Return an event's kind, with `migration` set apart from other job events.

    A node's own start and departure, of kind `self`, are `member` events.
    """
    if event.get("kind") == "self":
        return "member"
    return "migration" if event_code(event) in _MIGRATION_CODES else str(event.get("kind"))


class MigrationFolder:
    """Hides the steps of migrations, including the job's stop and restart. Feed events in order."""

    def __init__(self, known: Iterable[_Event] = ()) -> None:
        """A destination's event is hidden if its source's is among the `known` events."""
        self._reported = {_job(event) for event in known if event_code(event) in _OUTCOMES}
        self._moving: set[str] = set()
        self._stopped: set[str] = set()
        """Jobs that a migration has stopped, so that their next start is one of its steps."""

    def is_shown(self, event: _Event) -> bool:
        """Return whether the event gets a line."""
        job = _job(event)
        code = event_code(event)
        if code == EventCode.MIGRATION_ADVANCED:
            self._moving.add(job)
            return False
        if code in (*_OUTCOMES, EventCode.JOB_ENDED):
            self._moving.discard(job)
            if code != EventCode.MIGRATION_COMPLETED:
                self._stopped.discard(job)
        elif code in _AT_DESTINATION:
            return job not in self._reported
        elif code in (EventCode.JOB_STOPPING, EventCode.JOB_REQUEUED) and job in self._moving:
            self._stopped.add(job)
            return False
        elif code == EventCode.JOB_STARTED and job in self._stopped:
            self._stopped.remove(job)
            return False
        return True


def _job(event: _Event) -> str:
    return str((event.get("jobs") or [event.get("subject")])[-1])

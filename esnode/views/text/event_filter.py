"""Selects cluster events by type, and reduces each migration to one line.

One migration causes many events: one for each of its steps, the job's stop on the source node, its
arrival and its start on the destination, and the outcome. `esnode cluster events` shows only the
outcome, unless the user asks for the steps.
"""

from collections.abc import Iterable

from esnode.model.codes import EventCode
from esnode.model.documents.events import ClusterEvent
from esnode.model.uncoded_text import event_code

EVENT_TYPES = (
    "alarm", "control", "equivocation", "gpu", "heat", "job", "member", "migration", "operator",
    "pause", "policy", "power", "rca", "risk",
)  # fmt: skip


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


def event_type(event: ClusterEvent) -> str:
    """Return an event's kind, with `migration` set apart from other job events.

    A node's own start and departure, of kind `self`, are `member` events.
    """
    if event.get("kind") == "self":
        return "member"
    return "migration" if event_code(event) in _MIGRATION_CODES else str(event.get("kind"))


class MigrationFolder:
    """A filter that folds the events of each migration into one: the event of its outcome.

    The filter hides the migration's steps, and the stop and the restart that the migration causes.
    It recognizes those from earlier events, so it must see every event once, in time order.
    """

    def __init__(self, known: Iterable[ClusterEvent] = ()) -> None:
        """`known` are all events to be listed, if they are known in advance.

        The destination's event of a migration is hidden if the source's outcome is among them.
        """
        self._reported = {_job(event) for event in known if event_code(event) in _OUTCOMES}
        """Jobs for which the source reports the outcome of a migration."""
        self._moving: set[str] = set()
        """Jobs whose migration is in progress."""
        self._stopped: set[str] = set()
        """Jobs that a migration has stopped, so that their next start is one of its steps."""

    def is_shown(self, event: ClusterEvent) -> bool:
        """Record the next event, and return whether it should be listed.

        This method changes the filter's state, so call it only once for each event.
        """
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


def _job(event: ClusterEvent) -> str:
    """Return the job that an event is about. `jobs` holds its name and then its unique ID."""
    return str(jobs[-1] if (jobs := event.get("jobs")) else event.get("subject"))

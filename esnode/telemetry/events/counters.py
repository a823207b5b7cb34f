"""Event counters, limited to `SERIES_MAX` series so that bogus codes cannot exhaust memory.

An Xid is an error code of NVIDIA's GPU driver, and an SXid is one of an NVSwitch.
"""

from collections.abc import Iterable

from cluster.base.structs import dataclass, replace
from esnode.model.readings.events import XID
from esnode.telemetry.events.deduplication import Subject
from esnode.telemetry.events.reports import NODE_EVENT_KINDS, SXID

SERIES_MAX = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class EventCount:
    """The count and last time of events with the same device, kind and code."""

    device: str
    """GPU UUID or PCI address; empty for node-wide events."""
    kind: str
    code: int | None
    events_total: int
    last_at_unix_seconds: float

    @property
    def subject(self) -> Subject:
        """The counter's key: (device, kind, code)."""
        return self.device, self.kind, self.code


class EventCounters:
    """The event counters of one node."""

    def __init__(self, stored: Iterable[EventCount] = ()) -> None:
        self._counts = {count.subject: count for count in stored}

    def add(self, subject: Subject, at_unix_seconds: float) -> None:
        """Count one occurrence. New subjects are ignored at the series limit."""
        before = self._counts.get(subject)
        if before is None:
            if len(self._counts) >= SERIES_MAX:
                return
            device, kind, code = subject
            self._counts[subject] = EventCount(
                device=device,
                kind=kind,
                code=code,
                events_total=1,
                last_at_unix_seconds=at_unix_seconds,
            )
            return
        self._counts[subject] = replace(
            before,
            events_total=before.events_total + 1,
            last_at_unix_seconds=max(before.last_at_unix_seconds, at_unix_seconds),
        )

    def rename(self, old: str, new: str) -> None:
        """Merge the counts of a PCI address into those of the GPU's UUID."""
        for count in [count for count in self._counts.values() if count.device == old]:
            del self._counts[count.subject]
            moved = replace(count, device=new)
            self._counts[moved.subject] = _merged(moved, self._counts.get(moved.subject))

    def counts(self) -> tuple[EventCount, ...]:
        """Return all counts in order of first occurrence."""
        return tuple(self._counts.values())


def _merged(count: EventCount, other: EventCount | None) -> EventCount:
    """Add another counter's occurrences to a counter."""
    other_total = other.events_total if other else 0
    other_last_at = other.last_at_unix_seconds if other else 0.0
    return replace(
        count,
        events_total=count.events_total + other_total,
        last_at_unix_seconds=max(count.last_at_unix_seconds, other_last_at),
    )


def xid_counts(counts: Iterable[EventCount]) -> list[EventCount]:
    """Return Xid counts by GPU and code."""
    return [count for count in counts if count.kind == XID]


def sxid_counts(counts: Iterable[EventCount]) -> list[EventCount]:
    """Return SXid counts by switch and code."""
    return [count for count in counts if count.kind == SXID]


def event_counts(counts: Iterable[EventCount], *, of_gpus: bool) -> list[EventCount]:
    """Sum counts over codes: GPU events by device and kind, or node events by kind."""
    merged: dict[tuple[str, str], EventCount] = {}
    for count in counts:
        is_of_gpu = count.kind not in NODE_EVENT_KINDS
        if is_of_gpu != of_gpus:
            continue
        device = count.device if of_gpus else ""
        key = (device, count.kind)
        merged[key] = _merged(replace(count, device=device, code=None), merged.get(key))
    return list(merged.values())


@dataclass(frozen=True, slots=True, kw_only=True)
class EventStats:
    """Event counters that persist across agent restarts."""

    counts: tuple[EventCount, ...] = ()
    is_listening: bool = False
    """Whether any event source is healthy, so that a lack of events is meaningful."""
    kernel_log_gaps_total: int | None = None
    kernel_log_lost_messages_total: int | None = None
    earlier_boots_until_unix_seconds: float = 0.0
    """An event up to this time happened before the last boot."""

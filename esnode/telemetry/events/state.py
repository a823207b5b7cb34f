"""A node's event history, counters and unresolved GPU faults. No I/O or clock access.

Each occurrence is counted once (see `deduplication`). Repeats within `SAME_EVENT_SECONDS` are
merged into one event, so a flood cannot evict other events.

An event that requires a reset or reboot opens a fault. The fault clears when the driver is reloaded
or reports that no recovery is needed, when the GPU's energy counter resets, or on reboot. Events
from earlier boots are counted and listed but open no fault.

A *report* is one message from the kernel log or the GPU driver, and an *occurrence* is the real
event behind it. A *subject* is a device, kind and code. An *echo* is a report that may only repeat
an earlier one.
"""

from collections.abc import Iterable
from dataclasses import field

import msgspec

from cluster.base.structs import dataclass, replace
from esnode.model.readings.events import XID, GpuFault
from esnode.telemetry.events.counters import EventCount, EventCounters
from esnode.telemetry.events.deduplication import EventDeduplicator, Occurrence, Subject
from esnode.telemetry.events.kinds import EventSignature, explain, recovery_action
from esnode.telemetry.events.remedies import FAULT_REMEDIES, EventExplanation, Remedy, Severity
from esnode.telemetry.events.reports import (
    QUIET_KINDS,
    DriverLoaded,
    EventReport,
    Finding,
    GpuAddressMapping,
)

RETAINED_EVENTS = 500
SAME_EVENT_SECONDS = 60.0
NAMES_MAX = 256
FAULTS_MAX = 64
PROBE_SECONDS = 5.0
"""The driver probes GPUs before logging that it loaded; GPUs lost in this window stay lost."""
IDLE_WATTS = 10.0
"""Lower bound of a data center GPU's draw. Less energy than this since a fault implies a reset."""
_REBOOT_REMEDIES = frozenset({Remedy.REBOOT_NODE, Remedy.RESTART_MACHINE})


@dataclass(frozen=True, slots=True, kw_only=True)
class HardwareEvent:
    """An entry in the event history, covering one or more occurrences."""

    id: int
    at_unix_seconds: float
    last_at_unix_seconds: float
    events_total: int = 1
    """Number of occurrences."""
    device: str = ""
    """GPU UUID, or PCI address if the UUID is unknown; empty for node-wide events."""
    address: str = ""
    """The PCI address, where a source named it."""
    kind: str
    code: int | None = None
    sources: tuple[str, ...] = ()
    text: str = ""
    process: str = ""

    @property
    def meaning(self) -> EventExplanation:
        """The event's name, severity and remedy."""
        return explain(EventSignature(kind=self.kind, code=self.code, text=self.text))

    @property
    def is_serious(self) -> bool:
        """Whether the severity is fatal or degraded."""
        return self.meaning.severity in (Severity.FATAL, Severity.DEGRADED)


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuFaultRecord:
    """An unresolved GPU fault."""

    device: str
    event_id: int
    at_unix_seconds: float
    remedy: Remedy
    line: str
    energy_joules: float | None = None
    """Energy counter at the time of the fault; a lower value later indicates a reset."""
    xid: int | None = None
    symptom: str = ""
    """The `line` without its remedy."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventTrackerState:
    """The event state that is persisted across agent restarts."""

    next_id: int = 1
    events: tuple[HardwareEvent, ...] = ()
    counts: tuple[EventCount, ...] = ()
    faults: tuple[GpuFaultRecord, ...] = msgspec.field(default=(), name="troubles")
    names: tuple[tuple[str, str], ...] = ()
    """(PCI address, UUID)."""
    occurrences: tuple[Occurrence, ...] = field(default=())


class EventTracker:
    """Tracks a node's event history, counters and unresolved GPU faults.

    A report passes three stages. `EventDeduplicator` drops it if another source has reported the
    same occurrence. `EventCounters` counts it. It then joins the latest event of its subject, or
    starts a new one, which may open a fault. A GPU is known by its PCI address until its UUID is
    learned.
    """

    def __init__(self, stored: EventTrackerState | None = None) -> None:
        """Restore the persisted state, if given."""
        stored = stored or EventTrackerState()
        self._next_id = stored.next_id
        self._events = {event.id: event for event in stored.events}
        self._counters = EventCounters(stored.counts)
        self._faults = {fault.device: fault for fault in stored.faults}
        self._names = dict(stored.names)
        self._deduplicator = EventDeduplicator()
        self._deduplicator.restore(stored.occurrences)
        self._energies: dict[str, float] = {}
        self._booted_at = 0.0
        self._latest = {(event.device, event.kind, event.code): event.id for event in stored.events}

    def apply(
        self, findings: Iterable[Finding], now: float, *, booted_at: float = 0.0
    ) -> tuple[HardwareEvent, ...]:
        """Apply findings and return the new events. `now` and `booted_at` are Unix times."""
        self._booted_at = booted_at
        new_events = []
        for finding in findings:
            match finding:
                case EventReport():
                    event = self._apply_report(finding)
                    if event is not None:
                        new_events.append(event)
                case GpuAddressMapping(address=address, uuid=uuid):
                    self.map_address(address, uuid)
                case DriverLoaded(at_unix_seconds=at):
                    self._clear_faults_before(at)
        self._deduplicator.forget(now)
        return tuple(self._events.get(event.id, event) for event in new_events)

    def map_address(self, address: str, uuid: str) -> None:
        """Map a PCI address to a GPU UUID, and reattribute its earlier events."""
        if self._names.get(address) == uuid or len(self._names) >= NAMES_MAX:
            return
        self._names[address] = uuid
        self._deduplicator.rename(address, uuid)
        self._counters.rename(address, uuid)
        for event in [event for event in self._events.values() if event.device == address]:
            self._events[event.id] = replace(event, device=uuid)
            self._latest[uuid, event.kind, event.code] = event.id
        if address in self._faults:
            self._faults[uuid] = replace(self._faults.pop(address), device=uuid)

    def clear_fault(self, device: str) -> None:
        """Clear a GPU's fault."""
        self._faults.pop(device, None)

    def read_energy(self, device: str, energy_joules: float, now: float) -> None:
        """Record a GPU's energy counter, and clear its fault if the counter was reset."""
        self._energies[device] = energy_joules
        fault = self._faults.get(device)
        if fault is None:
            return
        joules_min = fault.energy_joules
        if joules_min is None:  # no reading at the time of the fault
            joules_min = IDLE_WATTS * (now - max(fault.at_unix_seconds, self._booted_at))
        if energy_joules < joules_min:
            self.clear_fault(device)
        elif fault.energy_joules is None:
            self._faults[device] = replace(fault, energy_joules=energy_joules)

    def clear_faults(self) -> None:
        """Clear all faults after a reboot."""
        self._faults.clear()

    def events(self) -> tuple[HardwareEvent, ...]:
        """Return the retained events, oldest first."""
        return tuple(self._events.values())

    def counts(self) -> tuple[EventCount, ...]:
        """Return the event counters."""
        return self._counters.counts()

    def faults(self) -> tuple[GpuFault, ...]:
        """Return the unresolved GPU faults."""
        return tuple(
            GpuFault(
                gpu=fault.device,
                line=fault.line,
                is_lost=fault.remedy in _REBOOT_REMEDIES,
                xid=fault.xid,
                symptom=fault.symptom,
            )
            for fault in self._faults.values()
        )

    def persistable_state(self) -> EventTrackerState:
        """Return the state to persist."""
        return EventTrackerState(
            next_id=self._next_id,
            events=self.events(),
            counts=self.counts(),
            faults=tuple(self._faults.values()),
            names=tuple(self._names.items()),
            occurrences=tuple(self._deduplicator.persistable()),
        )

    def _apply_report(self, report: EventReport) -> HardwareEvent | None:
        """Count and list a report. Return its event only if that is new."""
        device = self._names.get(report.device, report.device)
        subject = (device, report.kind, report.code)
        known = self._deduplicator.find(report, subject)
        event_id = self._echoed_event_id(device, subject) if known is None and report.is_echo else 0
        if known is not None or event_id:
            self._merge_duplicate(known.event_id if known else event_id, report)
            return None
        self._counters.add(subject, report.at_unix_seconds)
        if report.kind in QUIET_KINDS:
            return None
        event, is_new = self._add_to_history(device, report)
        self._deduplicator.add(
            Occurrence(
                subject=subject,
                at_unix_seconds=report.at_unix_seconds,
                sources=() if report.is_echo else (report.source,),
                event_id=event.id,
            )
        )
        self._update_faults(event)
        return event if is_new else None

    def _echoed_event_id(self, device: str, subject: Subject) -> int:
        """Return the ID of the event that an echo repeats during an open fault, or 0."""
        fault = self._faults.get(device)
        last = self._latest.get(subject, 0)
        return last if fault is not None and last >= fault.event_id else 0

    def _add_to_history(self, device: str, report: EventReport) -> tuple[HardwareEvent, bool]:
        """Add a report to the event that it repeats, or to a new one. Return which it was."""
        subject = (device, report.kind, report.code)
        at = report.at_unix_seconds
        last = self._events.get(self._latest.get(subject, 0))
        if last is not None and _is_same(last, report):
            event = replace(
                last,
                last_at_unix_seconds=at,
                events_total=last.events_total + 1,
                sources=_with_source(last.sources, report.source),
                text=report.text or last.text,
                process=report.process or last.process,
            )
            self._events[event.id] = event
            return event, False
        event = HardwareEvent(
            id=self._next_id,
            at_unix_seconds=at,
            last_at_unix_seconds=at,
            device=device,
            address=report.device if ":" in report.device else "",
            kind=report.kind,
            code=report.code,
            sources=(report.source,),
            text=report.text,
            process=report.process,
        )
        self._next_id += 1
        self._events[event.id] = event
        self._latest[subject] = event.id
        while len(self._events) > RETAINED_EVENTS:
            oldest = self._events.pop(next(iter(self._events)))
            oldest_subject = (oldest.device, oldest.kind, oldest.code)
            if self._latest.get(oldest_subject) == oldest.id:
                del self._latest[oldest_subject]
        return event, True

    def _merge_duplicate(self, event_id: int, report: EventReport) -> None:
        """Merge additional details from a duplicate report into its event."""
        event = self._events.get(event_id)
        if event is None:
            return
        self._events[event.id] = replace(
            event,
            sources=_with_source(event.sources, report.source),
            text=event.text or report.text,
            process=event.process or report.process,
            address=event.address or (report.device if ":" in report.device else ""),
        )
        # The text can carry the sub-code that decides the remedy.
        if not event.text and report.text:
            self._update_faults(self._events[event.id])

    def _update_faults(self, event: HardwareEvent) -> None:
        """Open, replace or clear the GPU's fault. No later fault replaces one that needs
        a reboot.
        """
        if not event.device or event.last_at_unix_seconds < self._booted_at:
            return
        if recovery_action(EventSignature(kind=event.kind, code=event.code, text=event.text)) == 0:
            self.clear_fault(event.device)
            return
        meaning = event.meaning
        before = self._faults.get(event.device)
        if meaning.remedy not in FAULT_REMEDIES or (before and before.remedy in _REBOOT_REMEDIES):
            return
        if before is None and len(self._faults) >= FAULTS_MAX:
            return
        self._faults[event.device] = GpuFaultRecord(
            device=event.device,
            event_id=event.id,
            at_unix_seconds=event.last_at_unix_seconds,
            remedy=meaning.remedy,
            line=f"{title_of(event)}: {meaning.advice_for(event.device)}",
            energy_joules=self._energies.get(event.device),
            xid=event.code if event.kind == XID else None,
            symptom=title_of(event),
        )

    def _clear_faults_before(self, at_unix_seconds: float) -> None:
        """Clear the faults that a driver load at this time has repaired."""
        for fault in list(self._faults.values()):
            probed_seconds = PROBE_SECONDS if fault.remedy in _REBOOT_REMEDIES else 0.0
            if fault.at_unix_seconds <= at_unix_seconds - probed_seconds:
                self.clear_fault(fault.device)


def title_of(event: HardwareEvent) -> str:
    """Return the event's name, with its Xid or SXid number if it has one."""
    name = event.meaning.name
    if event.kind in ("xid", "sxid"):
        prefix = "Xid" if event.kind == "xid" else "SXid"
        return f"{prefix} {event.code} ({name})"
    return name


def _is_same(last: HardwareEvent, report: EventReport) -> bool:
    """Whether a report repeats the last event, including the meaning of any sub-code."""
    if not 0 <= report.at_unix_seconds - last.last_at_unix_seconds <= SAME_EVENT_SECONDS:
        return False
    signature = EventSignature(kind=report.kind, code=report.code, text=report.text or last.text)
    return explain(signature) == last.meaning


def _with_source(sources: tuple[str, ...], source: str) -> tuple[str, ...]:
    return sources if source in sources else (*sources, source)

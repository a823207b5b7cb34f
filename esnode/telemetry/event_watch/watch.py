"""Connect event sources to the event state, its storage and subscribers.

Counts are exported only once persisted, so a restart never makes them decrease. If the write fails,
they are exported anyway and a warning is logged.

An *event* is a hardware error from the kernel log or the GPU driver, such as an NVIDIA Xid. An
event that calls for a reset or a reboot opens a *fault* on its GPU. A *flight recording* is a GPU's
telemetry from the minute before and the minute after a serious event.
"""

from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path

import structlog
import trio

from cluster.base.files import CredentialsError
from cluster.base.structs import dataclass, replace
from esnode.base.beat import wake_agent
from esnode.drivers.base import GpuDriver
from esnode.model.documents.gpu_events import FlightDocument
from esnode.model.readings.gpu import GpuInventory
from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.event_watch import flight_files
from esnode.telemetry.event_watch.kernel_log import LogClocks
from esnode.telemetry.event_watch.sources import DriverSource, EventSource, KernelLogSource
from esnode.telemetry.event_watch.state_store import (
    FOLDER,
    InvalidEventState,
    NewerEventState,
    StoredEventState,
    load_event_state,
    save_event_state,
    set_aside,
)
from esnode.telemetry.events.counters import EventStats
from esnode.telemetry.events.flight_recorder import FlightRecorder, FlightRecording
from esnode.telemetry.events.reports import DRIVER, QUIET_KINDS, EventReport, Finding, short_address
from esnode.telemetry.events.state import EventTracker, EventTrackerState, HardwareEvent, title_of

log = structlog.get_logger("esnode.events")

PERSIST_INTERVAL_SECONDS = 30.0
"""Maximum delay before persisting non-urgent changes, such as the log position."""
PERSIST_PAUSE_SECONDS = 1.0
"""Limits writes during an event flood."""
FLIGHTS_AT_ONCE = 64
STOP_SECONDS = 0.5
_EARLY_REPORTS_MAX = 1000
FRESH_SECONDS = 10.0
"""Events reported later than this get no flight recording, because samples have expired."""


class AmbiguousGpu(ValueError):
    """A UUID prefix matches more than one GPU."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventWatchDependencies:
    """Dependencies of `EventWatch`."""

    folder: Path
    """The state directory."""
    kernel_log_path: str
    """Empty disables the kernel log source."""
    driver: Callable[[], GpuDriver] | None
    read_host_boot_id: Callable[[], str]
    """Boot ID of the real host."""
    read_boot_id: Callable[[], str]
    """Boot ID of the GPUs' machine, which differs if it is simulated."""
    clocks: LogClocks
    notify: Callable[[str], None]
    """Called with a description of each serious event."""


class EventWatch:
    """Collects, persists and serves this node's hardware events.

    The kernel log and the GPU driver are sources, each with its own task. Their findings go to the
    `EventTracker`, which deduplicates them and keeps the history, the counters and the open faults.
    A serious event also starts a flight recording. `_persist_loop` writes all of this to the state
    directory, at once if `_urgent` is set.
    """

    def __init__(self, deps: EventWatchDependencies) -> None:
        self._deps = deps
        self._folder: Path | None = deps.folder / FOLDER
        self._tracker = EventTracker()
        self._recorder = FlightRecorder()
        self._flights: list[FlightRecording] = []
        self._served = StoredEventState()
        """The exported state, updated after each write attempt."""
        self._boot_id = ""
        self._earlier_boots_until = 0.0
        """The time of the last restored event of another boot."""
        self._inventory: GpuInventory | None = None
        self._urgent = trio.Event()
        self._changed = trio.Event()
        self._persisted = StoredEventState()
        self._is_closed = False
        self._writer = trio.CapacityLimiter(1)
        self.restored = trio.Event()
        """Set once the persisted events and faults are loaded."""
        self._state_usable = trio.Event()
        self._early_reports: deque[EventReport] | None = None
        """The driver's reports while the state directory is unusable; None once it is usable."""
        self.error = ""
        """The current persistence error, or empty."""
        clocks = deps.clocks
        self._log = KernelLogSource(
            deps.kernel_log_path, deps.read_host_boot_id, clocks, self._on_findings
        )
        self._sources: list[EventSource] = [self._log] if deps.kernel_log_path else []
        if deps.driver is not None:
            self._sources.append(DriverSource(deps.driver, clocks, self._on_findings))

    async def run(self, has_state: bool) -> None:
        """Restore the persisted state and collect events until cancelled."""
        if not has_state:
            self._folder = None
            self._early_reports = deque(maxlen=_EARLY_REPORTS_MAX)
        self._boot_id = await trio.to_thread.run_sync(self._deps.read_boot_id)
        if has_state:
            await self._restore()
        self.restored.set()
        try:
            async with trio.open_nursery() as nursery:
                for source in self._sources:
                    if has_state or source is not self._log:
                        nursery.start_soon(source.run)
                if not has_state:
                    nursery.start_soon(self._follow_log_and_restore_late)
                nursery.start_soon(self._persist_loop)
        finally:
            self.close()
            with trio.move_on_after(STOP_SECONDS, shield=True):
                self._flights += self._recorder.end_all()
                await self._persist()

    def use_state(self) -> None:
        """Restore and persist the events, after `run` began without a state directory."""
        self.restored = trio.Event()
        self._state_usable.set()

    async def _follow_log_and_restore_late(self) -> None:
        """Follow the kernel log, and switch to the stored state once its directory is usable.

        The stored state replaces the events in memory. The log is then read again from the stored
        position, so that no message counts twice. The driver repeats nothing, so its reports are
        replayed.
        """
        async with trio.open_nursery() as nursery:
            if self._deps.kernel_log_path:
                nursery.start_soon(self._log.run)
            await self._state_usable.wait()
            nursery.cancel_scope.cancel()
        if await self._restore():
            self._recorder = FlightRecorder()  # its recordings have the replaced events' IDs
            self._flights = []
            clocks = self._deps.clocks
            reports = self._early_reports or ()
            self._tracker.apply(reports, clocks.unix_seconds(), booted_at=clocks.booted_at())
            self._urgent.set()
        self._early_reports = None
        self.restored.set()
        if self._deps.kernel_log_path:
            await self._log.run()

    def close(self) -> None:
        """Release all subscribers for shutdown."""
        self._is_closed = True
        self._changed.set()

    def with_events(self, reading: Reading) -> Reading:
        """Add unresolved GPU faults and event source statuses to a reading."""
        # The first snapshot with a GPU must have its faults, which the kernel logs by address.
        self._map_addresses(reading.gpu.value if reading.gpu else None)
        statuses = tuple(source.progress.status() for source in self._sources)
        return replace(
            reading, sources=(*reading.sources, *statuses), faults=self._tracker.faults()
        )

    def tick(self, snapshot: Snapshot) -> None:
        """Update GPU addresses, detect GPU resets and feed the flight recorder."""
        now = self._deps.clocks.unix_seconds()
        self._map_addresses(snapshot.gpu_inventory)
        for state in snapshot.gpus:
            joules = None if state.reading is None else state.reading.energy_joules_total
            if joules is not None:
                self._tracker.read_energy(state.uuid, joules, now)
        self._flights += self._recorder.tick(snapshot, now)
        if self._flights:
            self._urgent.set()

    def _map_addresses(self, inventory: GpuInventory | None) -> None:
        if inventory is not None and inventory is not self._inventory:
            self._inventory = inventory
            for gpu in inventory.gpus:
                if gpu.pci_bus_id:
                    self._tracker.map_address(short_address(gpu.pci_bus_id), gpu.uuid)

    def stats(self) -> EventStats:
        """Return the event counters for `/metrics`."""
        served = self._served
        has_log = bool(self._deps.kernel_log_path)
        return EventStats(
            counts=served.state.counts,
            is_listening=any(source.progress.status().state == "ok" for source in self._sources),
            kernel_log_gaps_total=served.gaps_total if has_log else None,
            kernel_log_lost_messages_total=served.lost_messages_total if has_log else None,
            earlier_boots_until_unix_seconds=max(
                self._earlier_boots_until, self._deps.clocks.booted_at()
            ),
        )

    def after(self, event_id: int) -> Sequence[HardwareEvent]:
        """Return the retained events after this ID, oldest first."""
        return [event for event in self._tracker.events() if event.id > event_id]

    async def newer(self, event_id: int) -> Sequence[HardwareEvent]:
        """Wait for events after this ID; return an empty list on shutdown."""
        while not self._is_closed:
            events = self.after(event_id)
            if events:
                return events
            await self._changed.wait()
        return []

    def resolve(self, gpu: str, *, by: str = "an operator") -> list[str]:
        """Clear a GPU's faults at an operator's request and return their descriptions.

        Raises:
            AmbiguousGpu: the UUID prefix `gpu` matches several GPUs.
        """
        faults = self._tracker.faults()
        present = () if self._inventory is None else self._inventory.gpus

        # A faulty GPU may have vanished from the inventory, so the faults' GPUs can be named too.
        known_uuids = dict.fromkeys(
            [*(identity.uuid for identity in present), *(fault.gpu for fault in faults)]
        )
        matches = [uuid for uuid in known_uuids if uuid.lower().startswith(gpu.lower())]
        exact = [uuid for uuid in matches if uuid.lower() == gpu.lower()]
        if len(matches) > 1 and not exact:
            listed = ", ".join(matches[:4])
            more = " ..." if len(matches) > 4 else ""
            raise AmbiguousGpu(f"{gpu[:60]!r} matches {len(matches)} GPUs: {listed}{more}")
        resolved = [fault for fault in faults if fault.gpu in (exact or matches)]
        for fault in resolved:
            self._tracker.clear_fault(fault.gpu)
            log.info("gpu_resolved", gpu=fault.gpu, detail=fault.line)
            self._deps.notify(f"GPU {fault.gpu} fault cleared by {by}: {fault.line}")
        if resolved:
            self._urgent.set()
        return [fault.line for fault in resolved]

    async def flight(self, event_id: int) -> FlightDocument | None:
        """Return an event's flight recording, if there is one."""
        if self._folder is None:
            return None
        return await trio.to_thread.run_sync(flight_files.load_recording, self._folder, event_id)

    def _on_findings(self, findings: list[Finding]) -> None:
        """Record a source's findings, and wake the writer and the subscribers."""
        wake_agent()
        now = self._deps.clocks.unix_seconds()
        booted_at = self._deps.clocks.booted_at()
        if self._early_reports is not None:
            self._early_reports.extend(
                finding
                for finding in findings
                if isinstance(finding, EventReport) and finding.source == DRIVER
            )
        for event in self._tracker.apply(findings, now, booted_at=booted_at):
            if event.at_unix_seconds >= booted_at:  # skip events of earlier boots
                self._announce(event, now)
        if any(
            isinstance(finding, EventReport) and finding.kind not in QUIET_KINDS
            for finding in findings
        ):
            self._urgent.set()
        changed = self._changed
        self._changed = trio.Event()
        changed.set()

    def _announce(self, event: HardwareEvent, now: float) -> None:
        """Log a new event. A serious one is also reported, and starts a flight recording."""
        title = title_of(event)
        meaning = event.meaning
        emit = log.warning if event.is_serious else log.info
        details = {"device": event.device, "process": event.process, "text": event.text[:200]}
        known = {name: value for name, value in details.items() if value}
        emit("event", id=event.id, what=title, severity=str(meaning.severity), **known)
        if not event.is_serious:
            return
        where = f"GPU {event.device}: " if event.device else ""
        self._deps.notify(f"{where}{title}: {meaning.advice_for(event.device)}")
        if event.device and now - event.at_unix_seconds <= FRESH_SECONDS:
            flight = self._recorder.begin(event.id, event.device, now)
            if flight is not None:
                self._flights.append(flight)

    async def _restore(self) -> bool:
        """Continue from the persisted state. Return False if a newer version wrote that state."""
        folder = self._deps.folder / FOLDER
        stored = await trio.to_thread.run_sync(self._load, folder)
        if stored is None:
            self._folder = None
            return False
        self._folder = folder
        self._persisted = stored
        self._served = stored
        self._tracker = EventTracker(stored.state)
        self._inventory = None  # makes the next tick map the GPUs' addresses again
        if stored.boot_id != self._boot_id:
            self._tracker.clear_faults()
            times = (count.last_at_unix_seconds for count in stored.state.counts)
            self._earlier_boots_until = max(times, default=0.0)
        self._log.position = stored.position
        self._log.gaps_total = stored.gaps_total
        self._log.lost_messages_total = stored.lost_messages_total
        return True

    def _load(self, folder: Path) -> StoredEventState | None:
        """Read the persisted state; None if it must not be overwritten. Runs in a thread."""
        stored = StoredEventState()
        try:
            stored = load_event_state(folder)
        except NewerEventState as error:
            self._warn(
                f"{folder}: event state is from a newer esnode version ({error}); new events will "
                "not be persisted"
            )
            return None
        except InvalidEventState as error:
            self._warn(f"{folder}: event state is corrupt ({error}); moved aside")
            set_aside(folder)
        except OSError as error:
            self._warn(f"{folder}: {error.strerror}")
        if stored == StoredEventState():
            # Without a stored state, new IDs must still not overwrite earlier recordings.
            newest = flight_files.newest_id(folder) if folder.is_dir() else 0
            stored = StoredEventState(state=EventTrackerState(next_id=newest + 1))
        return stored

    async def _persist_loop(self) -> None:
        while True:
            with trio.move_on_after(PERSIST_INTERVAL_SECONDS):
                await self._urgent.wait()
            self._urgent = trio.Event()
            await self._persist()
            await trio.sleep(PERSIST_PAUSE_SECONDS)

    async def _persist(self) -> None:
        """Persist any changes, then export them."""
        flights = self._flights[-FLIGHTS_AT_ONCE:]
        self._flights = []
        stored = StoredEventState(
            boot_id=self._boot_id,
            position=self._log.position,
            gaps_total=self._log.gaps_total,
            lost_messages_total=self._log.lost_messages_total,
            state=self._tracker.persistable_state(),
        )
        if self._folder is not None and (flights or stored != self._persisted):
            await trio.to_thread.run_sync(
                self._write,
                self._folder,
                stored,
                flights,
                abandon_on_cancel=True,
                limiter=self._writer,
            )
        self._served = stored

    def _write(
        self, folder: Path, stored: StoredEventState, flights: list[FlightRecording]
    ) -> None:
        """Write the state and recordings. Runs in a thread."""
        self._boot_id = self._deps.read_boot_id()  # a simulated machine can reboot
        try:
            save_event_state(folder, replace(stored, boot_id=self._boot_id))
            self._persisted = stored
            while flights:
                flight_files.save_recording(folder, flights[0])
                flights.pop(0)
        except (CredentialsError, OSError) as error:
            if not self.error:
                self._warn(f"cannot persist events: {error}")
            self.error = str(error)
            self._flights = [*flights, *self._flights]  # retry with the next write
        else:
            self.error = ""

    def _warn(self, line: str) -> None:
        log.warning("events_memory", detail=line)

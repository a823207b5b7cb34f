"""Tasks that follow the kernel log and GPU driver events.

Each makes one blocking call at a time in a thread, retries with backoff, and reports its status
like a collector.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

import structlog
import trio

from cluster.base.structs import replace
from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver
from esnode.model.readings.events import GpuEvent
from esnode.model.readings.sample import SourceStatus
from esnode.telemetry.event_watch.kernel_log import (
    DeviceLog,
    FileLog,
    KernelLogBatch,
    KernelLogPosition,
    KernelLogUnavailable,
    LogClocks,
    open_log,
)
from esnode.telemetry.events.reports import DRIVER, EventReport, Finding

log = structlog.get_logger("esnode.events")

FIRST_PAUSE_SECONDS = 1.0
LONGEST_PAUSE_SECONDS = 30.0
FLOOD_PAUSE_SECONDS = 0.2
"""Delay between full batches; limits reading to 5000 messages per second."""
FILE_POLL_SECONDS = 1.0
WAIT_SECONDS = 0.5
LISTEN_SECONDS = 10.0
"""Time that the listener thread waits for events before returning to the event loop."""
DEADLINE_SECONDS = 15.0

FindingsHandler = Callable[[list[Finding]], None]


class SourceHealth:
    """Tracks an event source's health for `/status`."""

    def __init__(self, name: str, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._status = SourceStatus(collector=name)
        self._started_at: float | None = None

    async def call[T](self, function: Callable[[], T], limiter: trio.CapacityLimiter) -> T:
        """Run a call in a thread, abandoning the thread on cancellation."""
        self._started_at = self._clock()
        try:
            return await trio.to_thread.run_sync(function, abandon_on_cancel=True, limiter=limiter)
        finally:
            self._started_at = None

    def mark_healthy(self) -> None:
        """Mark the source healthy."""
        self._status = replace(
            self._status, state="ok", reason="", last_success_at_seconds=self._clock()
        )

    def mark_failed(self, reason: str, *, is_absent: bool) -> None:
        """Mark the source failed or unavailable, logging only changes."""
        state = "unavailable" if is_absent else "failed"
        if (state, reason) != (self._status.state, self._status.reason):
            log.info("events_source", source=self._status.name, state=state, detail=reason)
        self._status = replace(
            self._status,
            state=state,  # type: ignore[arg-type]  # one of two
            reason=reason,
            errors_total=self._status.errors_total + (not is_absent),
            last_error_at_seconds=self._clock(),
        )

    def status(self) -> SourceStatus:
        """Return the current status; ``stalled`` if a call has exceeded its deadline."""
        now = self._clock()
        started_at = self._started_at
        if started_at is not None and now - started_at > DEADLINE_SECONDS:
            return replace(
                self._status,
                state="stalled",
                reason=f"no response within {DEADLINE_SECONDS:g} s; the read is still pending",
                stalled_since_seconds=started_at,
            )
        if self._status.state != "ok":
            return self._status
        return replace(self._status, last_success_at_seconds=now)


class EventSource(Protocol):
    """An event source run by `EventWatch`."""

    progress: SourceHealth

    async def run(self) -> None:
        """Deliver events until cancelled."""
        ...


class KernelLogSource:
    """Follows the kernel log from the saved position."""

    def __init__(
        self,
        path: str,
        read_boot_id: Callable[[], str],
        clocks: LogClocks,
        on_findings: FindingsHandler,
    ) -> None:
        self.progress = SourceHealth("kernel_log", clocks.monotonic_seconds)
        self.position: KernelLogPosition | None = None
        """All reports up to this position have been delivered."""
        self.gaps_total = 0
        self.lost_messages_total = 0
        self._path = path
        self._read_boot_id = read_boot_id
        self._clocks = clocks
        self._on_findings = on_findings
        self._limiter = trio.CapacityLimiter(1)

    async def run(self) -> None:
        """Follow the log, reopening it with backoff after errors."""
        pause = FIRST_PAUSE_SECONDS
        while True:
            try:
                opened = await self.progress.call(self._open, self._limiter)
                pause = FIRST_PAUSE_SECONDS
                await self._follow(opened)
            except KernelLogUnavailable as error:
                self.progress.mark_failed(str(error), is_absent=True)
            await trio.sleep(pause)
            pause = min(2 * pause, LONGEST_PAUSE_SECONDS)

    def _open(self) -> DeviceLog | FileLog:
        return open_log(self._path, self._read_boot_id(), self.position, self._clocks)

    async def _follow(self, opened: DeviceLog | FileLog) -> None:
        is_abandoned = False
        backlog_deadline = trio.current_time() + DEADLINE_SECONDS
        try:
            while True:
                try:
                    batch = await self.progress.call(opened.read, self._limiter)
                except trio.Cancelled:
                    is_abandoned = True  # the thread may still be reading: do not close the file
                    raise
                # Jobs wait while the source is pending, and a fault may be at the backlog's end.
                if not batch.is_more or trio.current_time() >= backlog_deadline:
                    self.progress.mark_healthy()
                self._deliver(batch, opened.position)
                if batch.is_more:
                    await trio.sleep(FLOOD_PAUSE_SECONDS)
                else:
                    await _wait_for_more(opened)
        finally:
            if not is_abandoned:
                opened.close()

    def _deliver(self, batch: KernelLogBatch, position: KernelLogPosition | None) -> None:
        self.position = position
        if batch.gaps_count:
            self.gaps_total += batch.gaps_count
            self.lost_messages_total += batch.lost_count
            log.warning("kernel_log_gap", lost_messages=batch.lost_count or None)
        if batch.findings:
            self._on_findings(list(batch.findings))


async def _wait_for_more(opened: DeviceLog | FileLog) -> None:
    """Wait for new data. Files are polled, and so are unpollable devices such as /dev/null."""
    if not opened.is_device:
        await trio.sleep(FILE_POLL_SECONDS)
        return
    try:
        await trio.lowlevel.wait_readable(opened.handle)
    except OSError:
        await trio.sleep(LONGEST_PAUSE_SECONDS)


class DriverSource:
    """Listens for GPU driver events."""

    def __init__(
        self, driver: Callable[[], GpuDriver], clocks: LogClocks, on_findings: FindingsHandler
    ) -> None:
        self.progress = SourceHealth("gpu_events", clocks.monotonic_seconds)
        self._driver = driver
        self._clocks = clocks
        self._on_findings = on_findings
        self._limiter = trio.CapacityLimiter(1)
        self._is_stopped = False

    async def run(self) -> None:
        """Listen until cancelled, reconnecting after a driver reload."""
        pause = FIRST_PAUSE_SECONDS
        try:
            while True:
                try:
                    events = await self.progress.call(self._listen, self._limiter)
                except DriverUnavailable as error:
                    self.progress.mark_failed(f"GPU driver unavailable: {error}", is_absent=True)
                    pause = min(2 * pause, LONGEST_PAUSE_SECONDS if error.is_absent else 4.0)
                except DeviceFault as error:
                    self.progress.mark_failed(error.reason, is_absent=False)
                else:
                    pause = FIRST_PAUSE_SECONDS
                    self.progress.mark_healthy()
                    if events:
                        self._on_findings(
                            list(map(partial(_report, self._clocks.unix_seconds()), events))
                        )
                    continue
                await trio.sleep(pause)
        finally:
            self._is_stopped = True

    def _listen(self) -> tuple[GpuEvent, ...]:
        """Wait for events in a thread, in short calls so that closing the session is quick."""
        driver = self._driver()
        is_known_to_work = self.progress.status().state == "ok"
        clock = self._clocks.monotonic_seconds
        deadline = clock() + (LISTEN_SECONDS if is_known_to_work else 0.0)
        while True:
            events = driver.wait_events(WAIT_SECONDS)
            if events or self._is_stopped or clock() >= deadline:
                return events


def _report(at_unix_seconds: float, event: GpuEvent) -> EventReport:
    return EventReport(
        source=DRIVER,
        kind=event.kind,
        at_unix_seconds=at_unix_seconds,
        device=event.gpu,
        code=event.code,
    )

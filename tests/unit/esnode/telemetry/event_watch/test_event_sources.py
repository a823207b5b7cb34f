"""The tasks that read GPU and kernel events leave no file open when they fail, and report it if
they hang.
"""

import os
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.lowlevel

from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.model.readings.events import GpuEvent
from esnode.telemetry.event_watch import sources
from esnode.telemetry.event_watch.kernel_log import FileLog, KernelLogUnavailable, LogClocks
from esnode.telemetry.event_watch.sources import (
    DEADLINE_SECONDS,
    DriverSource,
    KernelLogSource,
    SourceHealth,
)


class Clock:
    """A clock that a test sets."""

    seconds = 0.0

    def __call__(self) -> float:
        return self.seconds


def opened_count(path: Path) -> int:
    """Count this process's open descriptors for a file."""
    targets = [os.path.realpath(f"/proc/self/fd/{one}") for one in os.listdir("/proc/self/fd")]
    return targets.count(str(path))


async def test_a_log_that_fails_again_and_again_leaves_no_file_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "log"
    path.write_text("a line\n")
    failures = []

    def fail(log: FileLog) -> None:
        failures.append(1)
        raise KernelLogUnavailable("input/output error")

    monkeypatch.setattr(FileLog, "read", fail)
    monkeypatch.setattr(sources, "FIRST_PAUSE_SECONDS", 0.001)
    clocks = LogClocks(unix_seconds=unix_seconds, monotonic_seconds=monotonic_seconds)
    source = KernelLogSource(str(path), lambda: "boot", clocks, lambda findings: None)

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(source.run)
            while len(failures) < 10:  # noqa: ASYNC110  # it tells nobody
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()

    assert opened_count(path) <= 1  # the one that was open when we cancelled


@pytest.mark.parametrize("before", ["nothing", "good", "failed", "unavailable"])
async def test_hang_is_reported_from_any_previous_state(before: str) -> None:
    clock = Clock()
    progress = SourceHealth("kernel_log", clock)
    if before == "good":
        progress.mark_healthy()
    elif before != "nothing":
        progress.mark_failed("no permission", is_absent=before == "unavailable")
    never = trio.Event()

    async def hang(*args: object, **options: object) -> None:
        await never.wait()

    async with trio.open_nursery() as nursery:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(trio.to_thread, "run_sync", hang)
            nursery.start_soon(progress.call, lambda: None, trio.CapacityLimiter(1))
            await trio.testing.wait_all_tasks_blocked()
            assert progress.status().state != "stalled"
            clock.seconds += DEADLINE_SECONDS + 1
            status = progress.status()
        nursery.cancel_scope.cancel()

    assert status.state == "stalled"
    assert progress.status().state != "stalled"


async def test_a_healthy_driver_on_a_slow_machine_is_not_called_stalled() -> None:
    clock = Clock()
    states = []

    class Slow:
        """A fake GPU driver whose wait for events takes four times as long as its timeout."""

        def wait_events(self, seconds: float) -> tuple[GpuEvent, ...]:
            clock.seconds += 4 * seconds
            states.append(source.progress.status().state)
            return ()

    driver: Any = Slow()
    clocks = LogClocks(unix_seconds=unix_seconds, monotonic_seconds=clock)
    source = DriverSource(lambda: driver, clocks, lambda findings: None)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(source.run)
        while clock.seconds < 50.0:
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()

    assert "stalled" not in states

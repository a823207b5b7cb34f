"""The agent stores the GPU and kernel events that it has seen, so that they survive a restart.

Tests that file, and what happens if it cannot be read or written.
"""

import contextlib
import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from esnode.base.clock import monotonic_seconds
from esnode.telemetry.event_watch import EventWatch
from esnode.telemetry.event_watch.flight_files import (
    FILES_MAX,
    load_recording,
    newest_id,
    save_recording,
)
from esnode.telemetry.event_watch.kernel_log import KernelLogPosition, LogClocks
from esnode.telemetry.event_watch.state_store import (
    FILE,
    FOLDER,
    InvalidEventState,
    NewerEventState,
    StoredEventState,
    load_event_state,
    save_event_state,
)
from esnode.telemetry.event_watch.watch import EventWatchDependencies
from esnode.telemetry.events.flight_recorder import AFTER_SECONDS, FlightRecorder, FlightRecording
from esnode.telemetry.events.kernel_text import read_message
from esnode.telemetry.events.reports import DRIVER, KERNEL_LOG, EventReport, GpuAddressMapping
from esnode.telemetry.events.state import EventTracker
from esnode.telemetry.metrics import MetricsView, served_metrics
from tests.support.builders.expositions import by_name, served
from tests.support.builders.snapshots import gpu_uuid, rich_snapshot

XID = "NVRM: Xid (PCI:0000:f1:00): {code}, something\n"


def a_memory() -> StoredEventState:
    tracker = EventTracker()
    reports = [
        EventReport(
            source=KERNEL_LOG, kind="xid", code=79, device="0000:18:00", at_unix_seconds=5.0
        ),
        EventReport(source=KERNEL_LOG, kind="oom_kill", text="Killed", at_unix_seconds=6.0),
    ]
    tracker.apply([*reports, GpuAddressMapping(address="0000:18:00", uuid=gpu_uuid(0))], 7.0)
    return StoredEventState(
        boot_id="boot-a",
        position=KernelLogPosition(log="boot-a", number=7, offset_seconds=1.5),
        gaps_total=1,
        lost_messages_total=9,
        state=tracker.persistable_state(),
    )


def test_event_state_round_trips(tmp_path: Path) -> None:
    save_event_state(tmp_path, a_memory())

    assert load_event_state(tmp_path) == a_memory()
    assert (tmp_path / FILE).stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_a_flood_of_wide_texts_on_every_gpu_is_read_back(tmp_path: Path) -> None:
    tracker = EventTracker()
    codes = (13, 31, 43, 45, 48, 94, 95, 63)
    for gpu in range(16):
        for code in codes:
            line = f"NVRM: Xid (PCI:0000:{gpu:02x}:00): {code}, " + "\U0001f525" * 2000
            report = read_message(line, 1000.0)
            assert isinstance(report, EventReport)
            tracker.apply(
                [replace(report, at_unix_seconds=1000 + i / 100) for i in range(600)], 1010.0
            )
    flood = StoredEventState(state=tracker.persistable_state())

    save_event_state(tmp_path, flood)

    assert load_event_state(tmp_path) == flood


DAMAGE = (
    st.none()
    | st.text(max_size=3)
    | st.lists(
        st.integers() | st.dictionaries(st.text(max_size=3), st.integers(), max_size=2), min_size=1
    )
)


@settings(deadline=None)
@given(st.data())
def test_a_damaged_file_is_refused_as_such_or_read(
    tmp_path_factory: pytest.TempPathFactory, data: st.DataObject
) -> None:
    folder = tmp_path_factory.mktemp("events")
    save_event_state(folder, a_memory())
    document = json.loads((folder / FILE).read_text())
    document[data.draw(st.sampled_from(sorted(document)))] = data.draw(DAMAGE)
    (folder / FILE).write_text(json.dumps(document))

    with contextlib.suppress(InvalidEventState):
        load_event_state(folder)


def watch_over(folder: Path, log: Path, notices: list[str] | None = None) -> EventWatch:
    return EventWatch(
        EventWatchDependencies(
            folder=folder,
            kernel_log_path=str(log),
            driver=None,
            read_host_boot_id=lambda: "boot-a",
            read_boot_id=lambda: "boot-a",
            clocks=LogClocks(unix_seconds=lambda: 1e9, monotonic_seconds=monotonic_seconds),
            notify=(notices if notices is not None else []).append,
        )
    )


async def run_until(watch: EventWatch, is_so: Callable[[], bool]) -> None:
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch.run, True)
            while not is_so():  # noqa: ASYNC110  # it tells nobody
                await trio.sleep(0.02)
            nursery.cancel_scope.cancel()


def total(watch: EventWatch) -> int:
    return sum(one.events_total for one in watch.stats().counts)


async def test_serious_event_is_reported_with_advice(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text(XID.format(code=31) + XID.format(code=79))
    notices: list[str] = []
    watch = watch_over(tmp_path, log, notices)

    await run_until(watch, lambda: total(watch) == 2)

    assert len(notices) == 1
    assert "reboot" in notices[0]


async def test_state_directory_that_becomes_usable_late_gets_each_event_once(
    tmp_path: Path,
) -> None:
    log = tmp_path / "log"
    log.write_text(XID.format(code=31))
    earlier = watch_over(tmp_path, log)
    await run_until(earlier, lambda: total(earlier) == 1)
    with log.open("a") as file:
        file.write(XID.format(code=79))
    from_driver = EventReport(
        source=DRIVER, kind="xid", code=48, device=gpu_uuid(0), at_unix_seconds=1e9
    )
    watch = watch_over(tmp_path, log)

    def stored_counts() -> list[int]:
        state = load_event_state(tmp_path / FOLDER).state
        return [count.events_total for count in state.counts]

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch.run, False)
            await watch.newer(1)
            watch._on_findings([from_driver])
            assert stored_counts() == [1]

            watch.use_state()
            await watch.restored.wait()
            await watch.newer(2)
            nursery.cancel_scope.cancel()

    assert stored_counts() == [1, 1, 1]
    assert [event.code for event in watch.after(0)] == [31, 48, 79]


async def test_a_file_of_a_later_version_is_left_alone_and_events_are_still_served(
    tmp_path: Path,
) -> None:
    log = tmp_path / "log"
    log.write_text(XID.format(code=31))
    (tmp_path / FOLDER).mkdir()
    later = json.dumps({"schema": "esnode.events_kept/2", "what": "nobody knows"})
    (tmp_path / FOLDER / FILE).write_text(later)
    watch = watch_over(tmp_path, log)

    with pytest.raises(NewerEventState):
        load_event_state(tmp_path / FOLDER)
    await run_until(watch, lambda: total(watch) == 1)

    assert (tmp_path / FOLDER / FILE).read_text() == later


async def test_a_damaged_file_is_set_aside(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text(XID.format(code=31))
    (tmp_path / FOLDER).mkdir()
    (tmp_path / FOLDER / FILE).write_text('{"schema": "esnode.events_kept/1", "bo')
    watch = watch_over(tmp_path, log)

    await run_until(watch, lambda: total(watch) == 1)

    assert (tmp_path / FOLDER / f"{FILE}.unreadable").exists()
    assert [one.code for one in load_event_state(tmp_path / FOLDER).state.events] == [31]


async def test_disk_failure_affects_persistence_but_not_serving(
    tmp_path: Path,
) -> None:
    log = tmp_path / "log"
    log.write_text(XID.format(code=31))
    (tmp_path / FOLDER).write_text("a file where the folder belongs")
    watch = watch_over(tmp_path, log)

    await run_until(watch, lambda: total(watch) == 1)

    assert watch.error


async def test_a_log_full_of_garbage_does_not_end_the_reader(tmp_path: Path) -> None:
    log = tmp_path / "log"
    garbage = bytes(range(256)) * 4000 + b"\n" + b"x" * 300_000 + b"\nNVRM: Xid (PCI:" + b"(" * 9000
    log.write_bytes(garbage + b"\n" + XID.format(code=48).encode())
    watch = watch_over(tmp_path, log)

    await run_until(watch, lambda: total(watch) == 1)

    assert [event.code for event in watch.after(0)] == [48]


def test_flight_record_covers_a_minute_before_and_after() -> None:
    recorder = FlightRecorder()
    uuid = gpu_uuid(0)
    snapshot = rich_snapshot()

    def tick(now: float) -> tuple[FlightRecording, ...]:
        gpus = tuple(
            replace(gpu, reading=gpu.reading and replace(gpu.reading), age_seconds=0.0)
            for gpu in snapshot.gpus
        )
        return recorder.tick(replace(snapshot, gpus=gpus), now)

    for second in range(300):
        assert tick(float(second)) == ()
    begun = recorder.begin(1, uuid, 299.0)
    assert begun is not None
    assert [begun.samples[0].at_unix_seconds, len(begun.samples)] == [239.0, 61]
    assert recorder.begin(2, uuid, 299.5) is None
    ended = [flight for second in range(300, 400) for flight in tick(float(second))]

    (flight,) = ended
    assert (flight.event_id, flight.also, flight.is_over) == (1, (2,), True)
    assert flight.samples[0].at_unix_seconds == 239.0
    assert flight.samples[-1].at_unix_seconds == 299.0 + AFTER_SECONDS
    assert flight.samples[0].node_power_watts is not None


def test_old_flight_records_are_pruned(tmp_path: Path) -> None:
    for event_id in range(1, FILES_MAX + 6):
        save_recording(
            tmp_path, FlightRecording(event_id=event_id, gpu="GPU-1", began_at_unix_seconds=1.0)
        )

    assert newest_id(tmp_path) == FILES_MAX + 5
    assert load_recording(tmp_path, 5) is None
    assert load_recording(tmp_path, 6) is not None
    assert len(list((tmp_path / "flights").iterdir())) == FILES_MAX


@pytest.mark.parametrize(
    ("boot_id", "seconds_ago", "code"), [("boot-a", 0, 43), ("boot-0", 0, 0), ("boot-a", 1e8, 0)]
)
async def test_aliases_forget_an_xid_at_a_reboot(
    tmp_path: Path, boot_id: str, seconds_ago: float, code: int
) -> None:
    """The metrics that show a GPU's last Xid under other exporters' names are cleared by a reboot.

    That also holds if the agent has restarted since the reboot, so that its state file already has
    the new boot ID.
    """
    tracker = EventTracker()
    at = 1e9 - seconds_ago
    xid = EventReport(source=DRIVER, kind="xid", code=43, device=gpu_uuid(0), at_unix_seconds=at)
    tracker.apply([xid], at)
    (tmp_path / FOLDER).mkdir()
    state = StoredEventState(boot_id=boot_id, state=tracker.persistable_state())
    save_event_state(tmp_path / FOLDER, state)
    (log := tmp_path / "kernel.log").touch()
    watch = watch_over(tmp_path, log)

    await run_until(watch, watch.restored.is_set)

    view = MetricsView(snapshot=rich_snapshot(), events=replace(watch.stats(), is_listening=True))
    samples = served(view, served_metrics(("dcgm", "esnode-core"), is_kubernetes=False))
    assert max(by_name(samples, "DCGM_FI_DEV_XID_ERRORS")) == code
    assert by_name(samples, "esnode_gpu_last_xid_code") == ([code] if code else [])
    assert by_name(samples, "esnode_gpu_xid_errors_total") == [1]

"""At each interval, the agent turns its collectors' readings into one snapshot.

Stale readings are left out, and each failure or recovery of a collector is reported once.
"""

from dataclasses import replace

from esnode.model.readings.host import DiskReading, MemoryReading
from esnode.model.readings.power import DcmiPowerReading, IpmiReading
from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import HealthState
from esnode.telemetry.degradation import Thresholds
from esnode.telemetry.pipeline import PipelineSettings, TelemetryChange, TelemetryPipeline
from tests.support.builders.samples import bare_gpu, cpu_at, gpus_at, sample, source
from tests.support.builders.snapshots import DISK, MEMORY, NETWORK, NUMA, gpu_uuid, mounted

SETTINGS = PipelineSettings()


def changes(agent: TelemetryPipeline, reading: Reading, now: float) -> list[tuple[str, str, str]]:
    tick = agent.tick(reading, now=now)
    return [(change.subject, change.before, change.after) for change in tick.changes]


def test_each_tick_has_its_number_and_its_time() -> None:
    agent = TelemetryPipeline(SETTINGS)

    ticks = [agent.tick(Reading(), now=now) for now in (10.0, 11.0)]

    assert [(t.snapshot.sequence, t.snapshot.taken_at_seconds) for t in ticks] == [
        (1, 10.0),
        (2, 11.0),
    ]


def test_snapshot_has_read_parts_and_omits_the_rest() -> None:
    reading = Reading(
        sources=(source("memory"),),
        disabled=("app",),
        memory=sample(MEMORY, 0.0),
        numa=sample(NUMA, 0.0),
        filesystems={"/b": sample(mounted("/b"), 0.0), "/a": sample(mounted("/a"), 0.0)},
    )

    snapshot = (
        TelemetryPipeline(replace(SETTINGS, tags=(("row", "7"),))).tick(reading, now=1.0).snapshot
    )

    assert snapshot.memory == MEMORY
    assert snapshot.numa == NUMA
    assert [fs.mount.mountpoint for fs in snapshot.filesystems] == ["/a", "/b"]
    assert (snapshot.cpu, snapshot.disk, snapshot.gpu_inventory) == (None, None, None)
    assert (snapshot.disabled, snapshot.tags) == (("app",), (("row", "7"),))


def test_a_part_that_is_too_old_vanishes_and_its_fresh_neighbours_stay() -> None:
    reading = Reading(
        memory=sample(MEMORY, 0.0),
        disk=sample(DISK, 10.0),
        network=sample(NETWORK, 0.0),
        filesystems={"/": sample(mounted("/"), 0.0)},
    )
    agent = TelemetryPipeline(SETTINGS)

    fresh = agent.tick(reading, now=17.0).snapshot
    stale = agent.tick(reading, now=17.1).snapshot

    assert fresh.memory == MEMORY
    assert (stale.memory, stale.network, stale.filesystems) == (None, None, ())
    assert stale.disk == DISK


def test_source_state_change_is_reported_once() -> None:
    agent = TelemetryPipeline(SETTINGS)
    ok = Reading(sources=(source("cpu"),))
    failed = Reading(sources=(source("cpu", "failed", "no /proc/stat"),))

    reported = [changes(agent, reading, now=0.0) for reading in (ok, ok, failed, failed, ok)]

    assert reported == [
        [("source cpu", "pending", "ok")],
        [],
        [("source cpu", "ok", "failed")],
        [],
        [("source cpu", "failed", "ok")],
    ]


def test_a_source_state_change_includes_its_reason() -> None:
    reading = Reading(sources=(source("cpu", "failed", "no /proc/stat"),))

    (change,) = TelemetryPipeline(SETTINGS).tick(reading, now=0.0).changes

    assert change == TelemetryChange(
        subject="source cpu", before="pending", after="failed", detail="no /proc/stat"
    )


def test_pending_source_reports_no_change() -> None:
    assert (
        changes(TelemetryPipeline(SETTINGS), Reading(sources=(source("cpu", "pending"),)), 0.0)
        == []
    )


def test_target_removal_and_return_are_reported() -> None:
    agent = TelemetryPipeline(SETTINGS)
    present = Reading(sources=(source("filesystem:/data"),))

    reported = [changes(agent, reading, now=0.0) for reading in (present, Reading(), present)]

    assert reported[1:] == [
        [("source filesystem:/data", "ok", "gone")],
        [("source filesystem:/data", "pending", "ok")],
    ]


def test_flag_is_reported_when_raised_and_cleared() -> None:
    agent = TelemetryPipeline(SETTINGS)
    name = f"flag gpu_throttle {gpu_uuid(0)}"

    def reading(at: float, *reasons: str) -> Reading:
        return replace(gpus_at(at, {0: bare_gpu(0, throttle_reasons=reasons)}), sources=sources)

    sources = gpus_at(0.0, {0: bare_gpu(0)}).sources
    agent.tick(reading(0.0), now=0.0)

    reported = [
        changes(agent, reading(now, *reasons), now)
        for now, reasons in (
            (5.0, ("hw_slowdown",)),
            (10.0, ("sw_power_cap", "hw_slowdown")),
            (15.0, ()),
        )
    ]

    assert reported == [[(name, "clear", "raised")], [], [(name, "raised", "clear")]]


def test_a_flag_of_a_gpu_that_is_lost_is_cleared() -> None:
    agent = TelemetryPipeline(SETTINGS)
    agent.tick(gpus_at(0.0, {0: bare_gpu(0, throttle_reasons=("hw_slowdown",))}), now=0.0)

    tick = agent.tick(
        gpus_at(5.0, {}, states={0: source(f"gpu:{gpu_uuid(0)}", "failed", "lost")}), now=5.0
    )

    assert tick.snapshot.health.flags == ()
    assert [change.after for change in tick.changes] == ["failed", "clear"]


def test_exceeded_envelope_is_reported_with_both_values() -> None:
    agent = TelemetryPipeline(replace(SETTINGS, envelope_watts=500.0))

    def reading(watts: float) -> Reading:
        dcmi = DcmiPowerReading(
            power_watts=watts,
            minimum_watts=None,
            maximum_watts=None,
            average_watts=None,
            is_active=True,
        )
        return Reading(ipmi=sample(IpmiReading(dcmi=dcmi), 0.0))

    raised = agent.tick(reading(600.0), now=0.0).changes
    still = agent.tick(reading(700.0), now=1.0).changes
    cleared = agent.tick(reading(400.0), now=2.0).changes

    assert raised == (
        TelemetryChange(
            subject="flag power_envelope",
            before="clear",
            after="raised",
            detail="600 W drawn, 500 W allowed",
        ),
    )
    assert still == ()
    assert [(c.subject, c.after) for c in cleared] == [("flag power_envelope", "clear")]


def test_new_settings_hold_from_the_next_tick_on() -> None:
    agent = TelemetryPipeline(SETTINGS)

    def swap_for_two_minutes(start: int) -> HealthState:
        for now in range(start, start + 120, 5):
            memory = MemoryReading(swap_in_pages_total=100 * now, swap_out_pages_total=0)
            snapshot = agent.tick(Reading(memory=sample(memory, now)), now=now).snapshot
        return snapshot.health

    before = swap_for_two_minutes(0)

    agent.settings = replace(SETTINGS, thresholds=Thresholds(swap_pages_per_second=100.0))
    after = swap_for_two_minutes(120)

    assert (before.score, after.score) == (0, 1)


def test_the_load_the_draw_and_the_rates_reach_the_snapshot() -> None:
    agent = TelemetryPipeline(SETTINGS)
    later = DiskReading(
        devices=(replace(DISK.devices[0], io_time_seconds_total=5.625),),
    )
    agent.tick(Reading(cpu=cpu_at(0.0, 0.0, 0.0), disk=sample(DISK, 0.0)), now=0.0)

    snapshot = agent.tick(
        Reading(cpu=cpu_at(5.0, 1.0, 3.0), disk=sample(later, 5.0)), now=5.0
    ).snapshot

    assert snapshot.cpu_usage.utilization_ratio == 0.25
    assert snapshot.rates.disks[0].busy_ratio == 0.5
    assert snapshot.power.node is not None
    assert snapshot.power.node.is_estimated

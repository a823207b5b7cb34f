"""Each GPU has a score for its risk of failure, computed from its past errors.

Tests that score, that it survives a restart, and that jobs use a risky GPU last.
"""

import pytest
import trio

from esnode.insights.aiops.engine import Context, Engine
from esnode.insights.aiops.risk import DAY_SECONDS, GpuRecord
from esnode.insights.aiops.risk_tracker import RiskTracker
from esnode.insights.aiops.state_file import AiopsFile, State
from esnode.jobs.placement.rules.machine import GpuCapacity
from esnode.jobs.placement.rules.packing import packings
from esnode.model.readings.events import GpuFault
from esnode.model.readings.gpu import EccCount, GpuIdentity, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.events.state import HardwareEvent

NOW = 1.8e9


def gpu(errors=0, *, sram=None, throttled=0.0, **fields):
    ecc = EccCount(error="uncorrected", scope="aggregate", location="total", errors_total=errors)
    identity = GpuIdentity(uuid="a", index=0, name="H100", vendor="nvidia")
    return GpuState(
        uuid="a",
        is_up=True,
        reading=GpuReading(identity=identity, ecc=(ecc,), **fields),
        detail=GpuDetail(uuid="a", is_sram_threshold_exceeded=sram),
        throttle_seconds_total=(("sw_thermal_slowdown", throttled),),
    )


def assess(tracker, state, day=0, events=(), faults=()):
    snapshot = Snapshot(taken_at_seconds=0, sequence=0, gpus=(state,), faults=faults)
    return tracker.update(snapshot, events, NOW + day * DAY_SECONDS)[0]


def test_old_errors_count_little_and_new_ones_fade_across_a_restart(tmp_path):
    tracker = RiskTracker({})
    assert assess(tracker, gpu(1)).risk_score == 2
    assert assess(tracker, gpu(2)).risk_score == 52
    trio.run(AiopsFile(tmp_path).save, State(gpus=tracker.records))
    tracker = RiskTracker(trio.run(AiopsFile(tmp_path).load).gpus)
    assert assess(tracker, gpu(2), day=7).factors[0] == "uncorrected ECC errors (+25)"
    assert assess(tracker, gpu(0), day=90).risk_score == 0


def test_thermal_stress_and_remapped_rows_count_once():
    tracker = RiskTracker({})
    assess(tracker, gpu(remapped_rows=(("corrected", 0),)))
    worn = gpu(throttled=3600, remapped_rows=(("corrected", 2),))
    assert [assess(tracker, worn).risk_score for _ in range(2)] == [30, 30]


@pytest.mark.parametrize(
    ("code", "gap", "expected"), [(48, 100, 15), (48, 600, 45), (79, 600, 15), (13, 600, 0)]
)
def test_hardware_xids_count_in_bursts(code, gap, expected):
    events = [
        HardwareEvent(
            id=0, kind="xid", code=code, device="a", at_unix_seconds=at, last_at_unix_seconds=at
        )
        for at in (NOW - 2 * gap, NOW - gap, NOW)
    ]
    tracker = RiskTracker({})
    assert [assess(tracker, gpu(), events=events).risk_score for _ in range(2)] == [expected] * 2


def test_a_repaired_gpu_is_flagged_for_some_days():
    tracker = RiskTracker({})
    assert assess(tracker, gpu(), faults=(GpuFault(gpu="a", line="Xid 48"),)).level == "critical"
    assert [assess(tracker, gpu(), day).level for day in (0, 4, 8)] == [
        "warning",
        "warning",
        "normal",
    ]


@pytest.mark.parametrize(
    ("fields", "action", "score"),
    [
        ({"sram": True}, "rma", 70),
        ({"is_remap_failed": True}, "rma", 70),
        ({"retired_pages": (("double_bit", 63),)}, "rma", 85),
        ({"is_remap_pending": True}, "reset", 0),
    ],
)
def test_vendor_rules_set_verdict_and_score(fields, action, score):
    found = assess(RiskTracker({}), gpu(**fields))
    assert ([verdict.action for verdict in found.verdicts], found.risk_score) == ([action], score)


def test_an_unreadable_gpu_has_no_score():
    assert assess(RiskTracker({}), GpuState(uuid="a", is_up=False)).risk_score is None


@pytest.mark.parametrize(
    ("content", "kept"), [(b'{"version":2}', "aiops.json"), (b"\0\0", "aiops.damaged")]
)
async def test_an_unusable_state_file_is_preserved(tmp_path, content, kept):
    (tmp_path / "aiops.json").write_bytes(content)
    file = AiopsFile(tmp_path)
    await file.load()
    await file.save(State(gpus={"a": GpuRecord(updated_unix_seconds=0)}))
    assert (tmp_path / kept).read_bytes() == content


def test_a_risky_gpu_is_used_last():
    gpus = [GpuCapacity(uuid=str(i), index=i, model="H100", is_risky=i == 0) for i in range(3)]
    chosen = [[gpu.index for gpu in next(packings(count, gpus, gpus)).gpus] for count in (2, 3)]
    assert chosen == [[1, 2], [0, 1, 2]]


@pytest.mark.parametrize("error_days", [365, 0.9, -365])
def test_wrong_clock_keeps_the_score_at_the_start_and_after_a_step(error_days):
    def score(engine, errors, at, error):
        snapshot = Snapshot(taken_at_seconds=at, sequence=0, gpus=(gpu(errors),))
        unix_seconds = NOW + at + error * DAY_SECONDS
        engine.update(snapshot, Context(unix_seconds=unix_seconds, limit_source=lambda _: "other"))
        return engine.assessments[0].risk_score

    engine = Engine({})
    score(engine, 0, 0, 0)
    assert [score(engine, 1, 2, error) for error in (0, error_days, 0)] == [50] * 3
    restarted = Engine(engine.risk.records)
    assert score(restarted, 1, 0, error_days) == 50
    assert score(restarted, 1, 7 * DAY_SECONDS, error_days) == 25


@pytest.mark.parametrize("error_days", [365, -365])
def test_xids_count_once_around_a_clock_step(error_days):
    tracker, events = RiskTracker({}), []
    snapshot = Snapshot(taken_at_seconds=0, sequence=0, gpus=(gpu(),))
    for number, at in enumerate((NOW, NOW + error_days * DAY_SECONDS, NOW + 600), start=1):
        times = {"at_unix_seconds": at, "last_at_unix_seconds": at}
        events.append(HardwareEvent(id=number, kind="xid", code=48, device="a", **times))
        for _ in range(2):
            assert tracker.update(snapshot, events, at, 0)[0].risk_score == 15 * number

"""Some hardware gives misleading readings, such as an idle GPU that reports being power-capped.

These must not distort the watts that the node asks for, nor its lowest possible cap.
"""

import pytest

from esnode.model.readings.clock_causes import clock_cause, is_power_throttled
from esnode.model.readings.gpu import SW_POWER_CAP, GpuIdentity, GpuProcess, GpuReading
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.power.forecast.demand import GpuSample
from esnode.power.measure.snapshot_loads import device_loads
from esnode.power.plan.device_limits import PowerDevices

PROCESS = GpuProcess(pid=100, kind="compute", name="python", memory_used_bytes=None)


def gpu_range(name, **more):
    return LimitRange(device=name, kind="gpu", minimum_watts=100, maximum_watts=350, **more)


def reading(name, watts, utilization, *, is_flagged=True, processes=()):
    return GpuReading(
        identity=GpuIdentity(uuid=name, index=0, name="RTX", vendor="nvidia"),
        utilization_ratio=utilization,
        power_instant_watts=watts,
        power_limit_enforced_watts=225,
        throttle_reasons=(SW_POWER_CAP,) if is_flagged else (),
        processes=processes,
    )


def planned_busy_watts(other_gpu):
    devices = PowerDevices(settle_seconds=2.0, rest_watts=None)
    readings = (reading("busy", 225, 1.0, processes=(PROCESS,)), other_gpu)
    devices.record_discovery(gpu_range(one.identity.uuid) for one in readings)
    gpus = tuple(
        GpuState(uuid=one.identity.uuid, is_up=True, age_seconds=0.0, reading=one)
        for one in readings
    )
    devices.record_loads(device_loads(Snapshot(taken_at_seconds=0, sequence=0, gpus=gpus)), 0.0)
    polls = [
        EnforcedLimit(
            device=one.identity.uuid,
            enforced_watts=225,
            requested_watts=225,
            draw_watts=one.power_watts,
            is_held_back=SW_POWER_CAP in one.throttle_reasons,
        )
        for one in readings
    ]
    devices.record_poll(polls, 0.1)
    busy, _ = devices._split(1358, devices.parts())
    return busy.watts


def test_idle_gpu_with_the_power_cap_flag_takes_no_watts():
    without_flag = planned_busy_watts(reading("idle", 24, 0.0, is_flagged=False))

    assert planned_busy_watts(reading("idle", 24, 0.0)) == without_flag == 349


def test_working_gpu_with_a_low_mean_draw_is_still_believed():
    assert planned_busy_watts(reading("bursty", 90, 0.3, processes=(PROCESS,))) == 225


@pytest.mark.parametrize(
    ("gpu", "is_throttled"),
    [
        (reading("a", 19, 0.0), False),
        (reading("a", 19, 0.0, processes=(PROCESS,)), False),
        (reading("a", 90, 0.02, processes=(PROCESS,)), True),
        (reading("a", 220, 0.0), True),  # the utilization lags behind a job's start
        (reading("a", None, 0.0), True),
    ],
)
def test_views_name_the_power_limit_only_for_a_working_gpu(gpu, is_throttled):
    assert is_power_throttled(gpu) is is_throttled
    assert clock_cause(gpu) == ("power" if is_throttled else None)


def test_recorded_flag_of_an_idle_gpu_is_no_hidden_demand():
    assert not GpuSample(24, 225, True).is_capped(350)
    assert GpuSample(120, 225, True).is_capped(350)


def test_gpus_that_idle_at_twice_their_lowest_limit_are_healthy_and_within_the_floor():
    """These are the figures of a Vera Rubin tray."""
    devices = PowerDevices(settle_seconds=2.0, rest_watts=1400)
    draws = {"idle-0": 394, "idle-1": 414, "ignores-its-limit": 2200}
    devices.record_discovery(
        LimitRange(device=name, kind="gpu", minimum_watts=200, maximum_watts=2300) for name in draws
    )
    for second in range(12):
        polls = (
            EnforcedLimit(device=name, enforced_watts=200, requested_watts=200, draw_watts=watts)
            for name, watts in draws.items()
        )
        devices.record_poll(polls, second)
        devices.idle_draws.observe(reading(name, watts, 0.0) for name, watts in draws.items())

    (alarm,) = devices.draws.compliance.alarms
    assert alarm.startswith("ignores-its-limit")
    assert 394 + 414 + 200 <= devices.floor_parts["gpus_watts"] <= 1.03 * (394 + 414) + 200

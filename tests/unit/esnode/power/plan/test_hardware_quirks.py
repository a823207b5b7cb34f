"""Some hardware gives misleading readings, such as an idle GPU that reports being power-capped.

These must not distort the watts that the node asks for, nor its lowest possible cap.
"""

import pytest

from esnode.drivers.limits.rapl import RaplLimits
from esnode.power._unmet.node import NodeEvidence, check_node, first_fault
from esnode.power.capacity.demand import GpuSample
from esnode.power.measure.snapshot_loads import device_loads
from esnode.power.plan.device_limits import PowerDevices
from esnode.readings._clock_causes import clock_cause, is_power_throttled
from esnode.readings.gpu import SW_POWER_CAP, GpuIdentity, GpuProcess, GpuReading
from esnode.readings.limits import EnforcedLimit, LimitRange
from esnode.readings.snapshot import GpuState, Snapshot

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


def server_with_locked_cpus(tmp_path, limit_watts=350, rest_watts=None):
    for number in (0, 1):
        zone = tmp_path / f"class/powercap/intel-rapl:{number}"
        zone.mkdir(parents=True)
        files = {
            "name": f"package-{number}",
            "enabled": 0,
            "constraint_0_name": "long_term",
            "constraint_0_max_power_uw": 350_000_000,
            "constraint_0_power_limit_uw": limit_watts * 1_000_000,
        }
        for name, value in files.items():
            (zone / name).write_text(f"{value}\n")
    rapl = RaplLimits(str(tmp_path))
    devices = PowerDevices(settle_seconds=2.0, rest_watts=rest_watts)
    devices.record_discovery(gpu_range(f"gpu{index}") for index in range(4))
    devices.record_poll(map(rapl.enforced, rapl.discover().devices), 0.0)
    return devices


@pytest.mark.parametrize("limit_watts", [350, 4095])
def test_locked_cpus_are_named_with_a_reserve_that_covers_them(tmp_path, limit_watts):
    devices = server_with_locked_cpus(tmp_path, limit_watts)

    findings = list(check_node(NodeEvidence(uncapped_cpus=devices._uncapped_cpus)))

    assert [finding.detail for finding in findings] == [
        "2 CPUs with a locked or disabled power limit can draw 700 W; "
        "power_rest_watts = 2100 covers that"
    ]
    # A rack that works under its signed floors keeps working.
    assert first_fault(findings) == ""
    assert devices.floor_parts["reserve_watts"] == 1400


def test_configured_reserve_is_taken_to_cover_locked_cpus(tmp_path):
    assert server_with_locked_cpus(tmp_path, rest_watts=1600)._uncapped_cpus is None

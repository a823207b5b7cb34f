"""When another program raises the GPU limits, the node's meter briefly shows more draw.

The agent must not blame that on fans and CPUs, or it would set aside more watts for them and slow
the GPUs.
"""

import random

import pytest

from esnode.drivers.simulated.sensors import SimulatedMeter, parse_sensors
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.model.readings.snapshot import GpuState, NodePower, PowerState, Snapshot
from esnode.power.measure.snapshot_loads import device_loads
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.draw_feedback import NodeDrawTracker

NAMES = [f"gpu{index}" for index in range(8)]
LIMIT_WATTS = 330
REST_WATTS = 1250
METER = "period=5,lag=5,noise=1%"
EVERY_15_SECONDS = range(130, 300, 15)


def snapshot_of(second, meter_watts, draw_watts, limit_watts):
    gpus = tuple(
        GpuState(
            uuid=name,
            is_up=True,
            age_seconds=0.0,
            reading=GpuReading(
                identity=GpuIdentity(uuid=name, index=index, name="H100", vendor="nvidia"),
                power_instant_watts=draw_watts,
                power_limit_enforced_watts=limit_watts,
                power_limit_min_watts=200,
                power_limit_max_watts=700,
            ),
        )
        for index, name in enumerate(NAMES)
    )
    meter = NodePower(power_watts=meter_watts, source="dcmi", is_estimated=False, age_seconds=0.0)
    return Snapshot(
        taken_at_seconds=second, sequence=second, gpus=gpus, power=PowerState(node=meter)
    )


def highest_reserve_watts(*, polled=(), drawn=(), limited=(), metered=(), extra_watts=3000):
    """Simulate another program's raise of the GPU limits, and return the most watts that the agent
    then sets aside for fans and CPUs. Each argument lists the seconds in which one kind of reading
    shows the raise.
    """
    devices = PowerDevices(settle_seconds=2.0, rest_watts=REST_WATTS)
    devices.record_discovery(
        LimitRange(device=name, kind="gpu", minimum_watts=200, maximum_watts=700) for name in NAMES
    )
    for name in NAMES:
        devices.external_writers.record_write(name, LIMIT_WATTS, 0.0)
    devices.cap_watts = devices.chassis.inlet_watts(8 * LIMIT_WATTS + REST_WATTS)

    def poll(watts, now):
        limits = [
            EnforcedLimit(device=name, enforced_watts=watts, requested_watts=watts)
            for name in NAMES
        ]
        devices.record_poll(limits, now)

    tracker = NodeDrawTracker()
    meter = SimulatedMeter(parse_sensors(METER), random.Random(1))
    reserves = []
    for second in range(300):
        if second in polled:
            poll(700, second - 0.5)
        poll(LIMIT_WATTS, second)
        # The pauses at first show the agent how late its meter is.
        draw_watts = 100 if second < 120 and second % 47 < 21 else LIMIT_WATTS
        node_watts = 1450 + 8 * draw_watts + extra_watts * (second in metered)
        snapshot = snapshot_of(
            second,
            meter.read(node_watts, second),
            700 if second in drawn else draw_watts,
            700 if second in limited else LIMIT_WATTS,
        )
        devices.record_loads(device_loads(snapshot), second)
        tracker.observe(snapshot, devices, is_settled=True, now=second)
        reserves.append(devices.chassis.rest_watts)
    return max(reserves)


@pytest.mark.parametrize(
    "seen",
    [
        pytest.param({"polled": [200], "drawn": [200, 201]}, id="read after the poll"),
        pytest.param({"polled": [201], "drawn": [200], "limited": [200]}, id="read before it"),
        pytest.param({"polled": EVERY_15_SECONDS, "metered": EVERY_15_SECONDS}, id="only metered"),
    ],
)
def test_raise_leaves_the_reserve_unchanged(seen):
    assert highest_reserve_watts(**seen) == REST_WATTS


@pytest.mark.parametrize(
    "seen",
    [
        pytest.param({"polled": [130], "drawn": [200, 201]}, id="GPUs exceed their limits"),
        pytest.param(
            {"polled": [130], "metered": range(130, 300), "extra_watts": 1000}, id="other load"
        ),
    ],
)
def test_excess_long_after_a_raise_is_still_corrected(seen):
    assert highest_reserve_watts(**seen) > 1.2 * REST_WATTS

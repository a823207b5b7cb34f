"""A meter's first readings can describe a lower load from before the agent began to read the meter.

A budget preview must not underestimate the node's draw because of those readings.
"""

import random
from types import SimpleNamespace

import pytest

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from esnode.drivers.simulated.sensors import SimulatedMeter, parse_sensors
from esnode.model.readings.limits import LimitRange
from esnode.model.readings.snapshot import PowerState
from esnode.power.forecast.demand import GpuSample
from esnode.power.measure.rack_sample import RackMember, RackSample
from esnode.power.measure.snapshot_loads import device_loads
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.draw_feedback import NodeDrawTracker
from esnode.sdk.forecast.demand import meter_line
from tests.support.builders.metered_server import NAMES, snapshot_of

IDLE_WATTS, HALF_WATTS, BUSY_WATTS = 70, 380, 690
OTHER_WATTS, RESERVE_WATTS, EFFICIENCY_RATIO = 1200, 1600, 0.92
RISE_SECOND = 300
NODE_ID = NodeId(b"a" * 16)
METERS = pytest.mark.parametrize("meter", ["node", "rack"])


def inlet_watts(gpu_watts, other_watts=OTHER_WATTS):
    return (len(NAMES) * gpu_watts + other_watts) / EFFICIENCY_RATIO


def gpu_watts_at(second):
    """The GPUs go from idle to busy in two steps, 4 s apart."""
    if second < RISE_SECOND:
        return IDLE_WATTS
    return HALF_WATTS if second < RISE_SECOND + 4 else BUSY_WATTS


def documents(meter, sensors, start_second, other_watts=OTHER_WATTS):
    """Yield the GPUs' draw and the node's power document for each of an agent's first 300 s."""
    simulated = SimulatedMeter(parse_sensors(sensors), random.Random(1))
    tracker = NodeDrawTracker()
    devices = PowerDevices(settle_seconds=2.0, rest_watts=RESERVE_WATTS)
    devices.record_discovery(
        LimitRange(device=name, kind="gpu", minimum_watts=200, maximum_watts=700) for name in NAMES
    )
    for now in range(start_second + 300):
        gpu_watts = gpu_watts_at(now)
        shown_watts = simulated.read(inlet_watts(gpu_watts, other_watts), now)
        if now < start_second:
            continue
        snapshot = snapshot_of(dict.fromkeys(NAMES, gpu_watts), shown_watts, 700)
        if meter == "rack":
            member = RackMember(
                gpu_watts=len(NAMES) * gpu_watts,
                gpu_maximum_watts=len(NAMES) * 700,
                reserve_watts=RESERVE_WATTS / EFFICIENCY_RATIO,
                metered_watts=None,
                age_seconds=0.3,
            )
            tracker.rack_sample = RackSample(
                own_id=NODE_ID, members={NODE_ID: member}, reading=snapshot.power.node
            )
            snapshot = replace(snapshot, power=PowerState())
        devices.record_loads(device_loads(snapshot), now)
        draw = tracker.observe(snapshot, devices, is_settled=False, now=now)
        # The preview uses no line for a node whose draw comes from its reserve.
        if tracker.feedback_source == f"{meter}_meter":
            status = tracker.describe_meter(devices, now)
            yield gpu_watts, {"cap": {"draw_watts": draw.watts}, "node_meter": status}


def previewed_ratio(gpu_watts, document):
    """Return the node's present draw according to the preview, over its true draw."""
    gpus = [GpuSample(gpu_watts, 700)] * len(NAMES)
    line = meter_line(
        SimpleNamespace(
            machine=SimpleNamespace(draw_watts=document["cap"]["draw_watts"], has_meter=True),
            has_unknown_draw=False,
            power=document,
            gpus=gpus,
            work={"gpu0": gpus[:1]},
            highest_watts=inlet_watts(700, RESERVE_WATTS),
            highest_gpu_watts=len(NAMES) * 700,
        )
    )
    return (line.base_watts + line.slope * len(NAMES) * gpu_watts) / inlet_watts(gpu_watts)


@METERS
@pytest.mark.parametrize("late_seconds", [2, 9])
@pytest.mark.parametrize(
    "sensors", ["realistic", "period=1,mean=10", "period=10,mean=60", "period=60,mean=60"]
)
def test_rise_before_the_first_reading_does_not_lower_the_previewed_draw(
    meter, sensors, late_seconds
):
    ratios = [
        previewed_ratio(*each) for each in documents(meter, sensors, RISE_SECOND + late_seconds)
    ]

    assert min(ratios) > 0.97
    assert ratios[-1] == pytest.approx(1, abs=0.02)


@METERS
def test_meter_whose_value_never_changes_is_used_after_100_seconds(meter):
    ratios = [previewed_ratio(*each) for each in documents(meter, "ideal", RISE_SECOND + 100)]

    assert ratios[0] == pytest.approx(
        inlet_watts(BUSY_WATTS, RESERVE_WATTS) / inlet_watts(BUSY_WATTS), abs=0.01
    )
    assert ratios[100:] == pytest.approx([1] * 200, abs=0.01)


@METERS
def test_first_reading_is_used_if_the_gpus_are_idle(meter):
    assert previewed_ratio(*next(documents(meter, "ideal", 0))) == pytest.approx(1, abs=0.01)


def test_first_reading_above_the_reserve_is_not_lowered():
    first = next(documents("node", "ideal", RISE_SECOND + 100, other_watts=2000))

    expected_ratio = inlet_watts(BUSY_WATTS, 2000) / inlet_watts(BUSY_WATTS)
    assert previewed_ratio(*first) == pytest.approx(expected_ratio, abs=0.01)

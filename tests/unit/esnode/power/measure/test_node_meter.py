"""The agent compares a node's power meter with its devices' draw, and distrusts implausible
readings.
"""

import random

import pytest

from esnode.model.readings.snapshot import NodePower, PowerState
from esnode.power.measure.node_estimate.estimator import DevicesDraw
from esnode.power.measure.node_meter_check import NodeMeterCheck

HIGHEST_WATTS = 9000


def read(check, watts, devices_watts, now, *, age_seconds=0.5, is_estimated=False):
    meter = NodePower(
        power_watts=watts, source="dcmi", is_estimated=is_estimated, age_seconds=age_seconds
    )
    devices = None if devices_watts is None else DevicesDraw(watts=devices_watts)
    draw = check.evaluate(meter, devices, highest_watts=HIGHEST_WATTS, now=now).draw
    return None if draw is None else draw.watts


def test_plausible_reading_is_used():
    check = NodeMeterCheck()

    assert read(check, 5000, 3000, 0) == 5000
    assert check.verdict.problem == ""


@pytest.mark.parametrize(
    ("watts", "devices_watts", "options", "problem"),
    [
        (5000, 3000, {"is_estimated": True}, "is missing"),
        (5000, 3000, {"age_seconds": 31}, "no reading"),
        (5000, None, {}, "cannot be checked"),
        (2500, 3000, {}, "less than the devices"),
        (0, 600, {}, "less than the devices"),
        (50_000, 3000, {}, "more than the node"),
    ],
)
def test_unusable_reading_is_unknown(watts, devices_watts, options, problem):
    check = NodeMeterCheck()

    assert read(check, watts, devices_watts, 0, **options) is None
    assert problem in check.verdict.problem


def fast_meter(check, devices_watts):
    """Feed `check` 20 s of readings from a node's power meter that has no delay.

    At the last reading, the GPUs and CPUs draw `devices_watts`.
    """
    rng = random.Random(1)
    for now in range(20):
        watts = devices_watts + (rng.randrange(1500) if now < 19 else 0)
        read(check, 2600 + 1.2 * watts, watts, now, age_seconds=0)


def test_slow_meter_is_corrected_by_the_devices():
    check = NodeMeterCheck()
    for now in range(20):
        read(check, 2500, 800, now)

    assert 6500 <= read(check, 2500, 4800, 20) <= 7500
    assert read(check, 7400, 4800, 25) == pytest.approx(7400, rel=0.02)


def test_averaged_gpu_draw_does_not_discredit_an_instantaneous_meter():
    check = NodeMeterCheck()
    for now in range(20):
        read(check, 8400 + now % 2, 5500, now)

    falling = [4200, 2100, 1400, 1100, *[960] * 20]
    readings = [read(check, 3580, watts, 20 + at) for at, watts in enumerate(falling)]

    assert None not in readings
    assert readings[-1] == pytest.approx(3580, rel=0.005)


def test_stuck_meter_is_distrusted_for_a_minute():
    check = NodeMeterCheck()
    fast_meter(check, 2000)

    readings = [read(check, 5000, 4000, now) for now in range(20, 36)]

    assert readings[0] == pytest.approx(7400, rel=0.03)
    assert readings[-1] is None
    assert "does not follow" in check.verdict.problem
    assert [read(check, 7000 + now, 4000, now) for now in range(36, 95)] == [None] * 59
    assert read(check, 7096, 4000, 96) == pytest.approx(7096, rel=0.005)


def test_lagging_meter_is_followed_unless_it_has_proved_to_cover_only_part_of_the_node():
    def meter(source, watts):
        return NodePower(power_watts=watts, source=source, is_estimated=False, age_seconds=0.0)

    power = PowerState(node=meter("hwmon", 5000), lagging=meter("dcmi", 1500))
    check = NodeMeterCheck()
    assert check.select(power) is power.lagging

    for now in range(10):
        read(check, 1500, 3000, now)

    assert check.select(power) is power.node

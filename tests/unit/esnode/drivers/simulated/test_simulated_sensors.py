"""Imperfect simulated sensors."""

import random
from statistics import fmean, pstdev

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.inputs.errors import BadValue
from esnode.drivers.simulated.sensors import (
    REALISTIC,
    Fans,
    GpuSensors,
    Sensors,
    SimulatedMeter,
    parse_sensors,
)


def step_response(text):
    """The readings of 40 s, in which the draw rises from 1,000 to 3,000 W after 10 s."""
    meter = SimulatedMeter(parse_sensors(text), random.Random(1))
    return [meter.read(1000 if now < 10 else 3000, now) for now in range(40)]


def test_lag_delays_and_mean_spreads_a_step():
    assert step_response("ideal")[9:11] == [1000, 3000]
    assert step_response("lag=2")[11:13] == [1000, 3000]
    assert step_response("mean=10,lag=2")[12:23:5] == [1000, 2000, 3000]


def test_period_repeats_a_reading_with_its_noise():
    assert len(set(step_response("period=10,noise=0.1"))) in (4, 5)


def test_step_rounds_readings():
    assert set(step_response("step=14")) == {994, 2996}


def test_noise_has_the_given_deviation():
    meter = SimulatedMeter(Sensors(noise_ratio=0.17), random.Random(1))

    readings = [meter.read(1000, now) for now in range(2000)]

    assert (fmean(readings), pstdev(readings)) == pytest.approx((1000, 170), rel=0.05)


def test_gpu_reports_a_mean_and_a_flickering_flag():
    gpu = GpuSensors(parse_sensors("gpu-mean=1,flicker=30%"), random.Random(1))
    gpu.draw_watts(100, 0.0)
    gpu.draw_watts(700, 5.0)

    assert gpu.draw_watts(700, 5.5) == 400
    assert 650 < sum(gpu.is_throttled(is_throttled=True) for _ in range(1000)) < 750
    assert not any(gpu.is_throttled(is_throttled=False) for _ in range(100))


def test_fans_follow_late():
    fans = Fans(Sensors(fans_seconds=20))
    fans.draw_watts(100, 0.0)

    assert [round(fans.draw_watts(1100, now)) for now in (10, 30, 300)] == [100, 732, 1100]


@pytest.mark.parametrize(
    "text", ["realistic", "period=10s, mean = 10,lag=2000ms,noise=1%,step=14W,", "Realistic,lag=2"]
)
def test_ordinary_spellings_are_read(text):
    assert parse_sensors(text) == REALISTIC


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "is empty"),
        ("perod=10", "unknown key 'perod'; use period, mean"),
        ("fans=20,realistic", "must start with the preset"),
        ("period", "write KEY=VALUE"),
        ("lag=1,lag=2", "sets lag twice"),
        ("noise=17", "noise must be from 0 to 0.5"),
        ("mean=soon", "mean is not a duration"),
        ("lag=-1", "lag"),
        ("noise=nan", "noise"),
    ],
)
def test_bad_spec_is_refused(text, message):
    with pytest.raises(BadValue, match=message):
        parse_sensors(text)


@given(st.lists(st.sampled_from([*"=,.-%0159 se", "lag", "noise", "step", "ideal"]), max_size=9))
def test_any_text_is_read_or_refused(pieces):
    try:
        sensors = parse_sensors("".join(pieces))
    except BadValue:
        return
    assert SimulatedMeter(sensors, random.Random(1)).read(1000, 0.0) >= 0

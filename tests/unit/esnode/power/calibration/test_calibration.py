"""Tests power calibration, which measures what a node's CPUs and fans draw.

It runs on a virtual clock, on simulated machines whose true values are known.
"""

import msgspec
import pytest
import trio

from esnode.cli.power.calibrate import is_inconclusive, render
from esnode.cli.power.calibrated_settings import settings_of
from esnode.power.calibration import CalibrationError
from esnode.power.calibration.experiment import Experiment
from tests.support.fakes.calibrated_machines import CPU_WATTS_MIN, Machine


def stored_reserve(result, reserve_watts):
    return settings_of(msgspec.to_builtins(result), reserve_watts).get("power_rest_watts")


@pytest.mark.parametrize(
    "machine",
    [
        Machine(gpus=8, settle=1.2, rest=2400, overshoot=0.12, supply=0.94),
        Machine(
            gpus=4, lowest=100, highest=350, settle=0.41, rest=500, overshoot=0.3, has_cpu=True
        ),
        Machine(
            gpus=4, lowest=500, highest=1400, settle=3.33, rest=3100, overshoot=0.06, supply=0.91
        ),
    ],
)
def test_parameters_are_recovered_within_ten_percent(machine):
    result = machine.calibrate(hold_seconds=20)

    lowest_load = machine.gpus * machine.lowest + machine.has_cpu * CPU_WATTS_MIN + machine.rest
    floor = lowest_load / machine.supply
    assert result.measured.floor_watts == pytest.approx(floor, rel=0.1)
    assert result.measured.rest_watts == pytest.approx(machine.rest, rel=0.1)
    assert result.measured.settle_seconds == pytest.approx(machine.settle, rel=0.1)
    for gpu in result.gpus:
        assert gpu.verdict == "obeyed"
        assert gpu.overshoot_ratio == pytest.approx(machine.overshoot, rel=0.1)
    assert result.recommended.floor_watts >= floor
    assert result.recommended.settle_seconds >= machine.settle
    assert result.warnings == []


def test_a_gpu_that_cannot_reach_its_lowest_limit_raises_the_floor():
    result = Machine(least_draw=300).calibrate()
    assert result.gpus[0].verdict == "exceeded"
    assert result.recommended.settle_seconds is None
    assert result.recommended.floor_watts >= (2 * 300 + 900) / 0.92


@pytest.mark.parametrize(("hold_seconds", "settle"), [(2, 1.2), (4, 2.05), (4, 3.0)])
def test_short_steps_do_not_count_settling_as_overshoot(hold_seconds, settle):
    gpu = Machine(settle=settle).calibrate(hold_seconds=hold_seconds).gpus[0]

    assert gpu.verdict == "obeyed"
    assert gpu.overshoot_ratio <= 0.03
    assert gpu.low_draw_watts == pytest.approx(200, rel=0.02)
    assert gpu.settle_seconds == pytest.approx(settle, rel=0.1)


def test_rejected_limits_are_reported():
    result = Machine(accepts_limits=False).calibrate()
    assert result.gpus[0].verdict == "rejected"
    assert result.recommended.settle_seconds is None


def test_an_estimate_is_not_a_measurement():
    result = Machine(has_meter=False).calibrate()
    assert result.recommended.rest_watts is result.recommended.floor_watts is None
    assert result.measured.settle_seconds == pytest.approx(1.2, rel=0.1)
    assert "Non-GPU draw is unknown" in result.warnings[0]


@pytest.mark.parametrize(
    ("parameters", "warning"), [({"meter_lag": 17}, "lags"), ({"fans_per_second": 1}, "rising")]
)
def test_steps_that_are_too_short_are_reported(parameters, warning):
    assert warning in Machine(**parameters).calibrate(hold_seconds=20).warnings[0]


@pytest.mark.slow
@pytest.mark.parametrize("fans_seconds", [20, 60, 120])
def test_stored_reserve_covers_fans_that_lag(fans_seconds):
    machine = Machine(rest=500, fans_watts=280, fans_seconds=fans_seconds)

    assert 780 <= stored_reserve(machine.calibrate(hold_seconds=20), 1000) <= 850


@pytest.mark.slow
@pytest.mark.parametrize(
    ("parameters", "hold_seconds", "warning"),
    [
        ({}, 10, "--hold of at least 20s"),
        ({"fans_seconds": 600}, 20, "still rising"),
        ({"gpus": 1, "highest": 300, "stuck_watts": 1100}, 20, "stuck"),
        ({"demand": 500}, 20, "heavier load"),
        ({"pause_period": 200}, 20, "without pauses"),
        ({"meter_ratio": 0.72, "fans_watts": 0, "meter_lag": 0}, 20, "unknown"),
    ],
)
def test_reserve_is_not_lowered_without_level_full_load(parameters, hold_seconds, warning):
    machine = Machine(**{"rest": 500, "fans_watts": 280} | parameters)

    result = machine.calibrate(hold_seconds=hold_seconds)

    assert stored_reserve(result, 800) is None
    assert warning in result.warnings[0]


@pytest.mark.parametrize(("hold_seconds", "is_stored"), [(4, False), (20, True)])
def test_upper_bound_from_a_slow_meter_is_stored_only_after_full_load(
    monkeypatch, hold_seconds, is_stored
):
    run_steps = Experiment.run

    async def fitted_steps(experiment):
        steps = await run_steps(experiment)
        for step in steps:
            step.is_rest_fitted = True
        return steps

    monkeypatch.setattr(Experiment, "run", fitted_steps)

    result = Machine(rest=900).calibrate(hold_seconds=hold_seconds)

    assert result.measured.rest_watts > 800
    assert (stored_reserve(result, 800) is not None) == is_stored
    assert any("only upper bounds" in warning for warning in result.warnings) != is_stored
    document = msgspec.to_builtins(result)
    table = "\n".join(render(document, margin_ratio=0.05))
    assert (f"at most {result.measured.rest_watts:,} W" in table) != is_stored
    assert is_inconclusive(document, reserve_watts=800) != is_stored
    assert not is_inconclusive(document, reserve_watts=900)


def test_full_load_replaces_the_upper_bound_from_a_slow_meter(monkeypatch):
    run_steps = Experiment.run

    async def overestimated_steps(experiment):
        steps = await run_steps(experiment)
        for step in steps:
            step.is_rest_fitted = True
            step.rest_watts = [watts + 300 for watts in step.rest_watts]
        return steps

    monkeypatch.setattr(Experiment, "run", overestimated_steps)

    result = Machine(rest=560).calibrate(hold_seconds=20)

    assert result.measured.rest_watts == pytest.approx(560, rel=0.03)
    assert stored_reserve(result, 800) < 620


def test_result_of_an_older_agent_cannot_lower_the_reserve():
    result = msgspec.to_builtins(Machine(rest=500).calibrate(hold_seconds=20))
    assert "power_rest_watts" in settings_of(result, 800)

    del result["has_levelled_off"]

    assert "power_rest_watts" not in settings_of(result, 800)


def test_gpu_that_stays_a_little_above_its_lowest_limit_is_calibrated():
    result = Machine(least_draw=240, highest=1000, rest=600).calibrate(hold_seconds=20)

    assert [gpu.verdict for gpu in result.gpus] == ["obeyed"] * 2
    assert result.measured.settle_seconds == pytest.approx(1.2, rel=0.1)
    assert result.measured.floor_watts >= (2 * 245 + 600) / 0.92
    assert 600 <= stored_reserve(result, 1280) <= 660


def test_gpu_sensor_that_is_stuck_near_the_lowest_limit_does_not_pass():
    assert Machine(least_draw=260, demand=260).calibrate().gpus[0].verdict == "exceeded"


@pytest.mark.parametrize(("lag", "count"), [(1, 6), (7, 8), (22, 8)])
def test_only_a_late_meter_gets_two_long_steps_and_they_give_the_figures(lag, count):
    machine = Machine(meter_lag=lag)

    result = machine.calibrate(repeats=True)

    assert len(machine.steps) == count
    assert result.measured.rest_watts == pytest.approx(machine.rest, rel=0.1)


def test_a_meter_that_lags_behind_the_long_steps_too_gives_no_figures():
    assert "several minutes" in Machine(meter_lag=35).calibrate(repeats=True).warnings[0]


def test_a_lagging_meter_gives_no_figures():
    result = Machine(meter_lag=7).calibrate()
    assert result.measured.rest_watts is result.recommended.floor_watts is None


@pytest.mark.parametrize("seconds", [-1, 55])
def test_a_load_that_ends_does_not_pass_for_an_obeyed_limit(seconds):
    with pytest.raises(CalibrationError, match="heavier load"):
        Machine(load_ends=seconds).calibrate()


HOT = {"throttle_reasons": ("hw_thermal_slowdown",)}


def test_thermal_throttling_is_reported():
    assert "1 GPU(s) were thermally throttled" in Machine(**HOT).calibrate().warnings[0]


@pytest.mark.parametrize(
    ("parameters", "cause"),
    [({"highest": 210}, "limit is too low"), (HOT | {"load_ends": 5}, "check the cooling")],
)
def test_the_load_is_not_blamed_for_other_causes_of_a_low_draw(parameters, cause):
    with pytest.raises(CalibrationError, match=cause):
        Machine(**parameters).calibrate()


class TradingMachine(Machine):
    """A machine on which a raised GPU limit takes effect only late in a calibration step.

    That happens when the node must first get watts back from its peers.
    """

    async def set_limits(self, limits):
        await super().set_limits({"GPU-0": min(limits["GPU-0"], 300)})

    async def read(self):
        since, watts = self.limits[-1]
        if watts == 300 and trio.current_time() > since + 6:
            self.limits.append((trio.current_time(), self.highest))
        return await super().read()


def test_a_cap_that_rises_during_a_step_does_not_count_as_non_gpu_draw():
    result = TradingMachine(meter_lag=0).calibrate(hold_seconds=20)
    assert result.measured.rest_watts == pytest.approx(900, rel=0.05)
    assert result.warnings == []

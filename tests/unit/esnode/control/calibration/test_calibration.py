"""Calibration in virtual time, on machines whose parameters are known."""

import math
import random
from dataclasses import dataclass

import msgspec
import pytest
import trio
from trio.testing import MockClock

from esnode.cli.power._calibrated_settings import settings_of
from esnode.cli.power.calibrate import _is_inconclusive, _render
from esnode.control.calibration.analysis import analyze
from esnode.control.calibration.experiment import CalibrationError, Experiment
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.plan.device_limits import PowerDevices
from esnode.readings.limits import EnforcedLimit, LimitRange
from esnode.readings.snapshot import GpuState, NodePower, PowerState, Snapshot
from tests.support.builders.samples import bare_gpu

CPU_WATTS, CPU_WATTS_MIN = 180, 150


@dataclass
class Machine:
    """GPUs that report a new limit at once but draw the old power until they settle."""

    gpus: int = 2
    lowest: int = 200
    highest: int = 700
    settle: float = 1.2
    rest: int = 900
    overshoot: float = 0.0
    supply: float = 0.92
    meter_lag: float = 1.0
    has_meter: bool = True
    has_cpu: bool = False
    accepts_limits: bool = True
    least_draw: int = 0
    load_ends: float = math.inf
    fans_per_second: float = 0.0
    fans_watts: int = 0
    fans_seconds: float = 60.0
    meter_ratio: float = 1.0
    stuck_watts: int = 0
    demand: int = 2000
    pause_period: float = math.inf
    throttle_reasons: tuple = ()
    heat = 0.0

    def __post_init__(self):
        self.chance = random.Random(1)
        self.limits = [(-math.inf, self.highest)]
        self.names = [f"GPU-{index}" for index in range(self.gpus)]
        self.latest = Snapshot(taken_at_seconds=0, sequence=0)
        self.devices = PowerDevices(settle_seconds=2, rest_watts=None)
        self.devices.found(
            LimitRange(
                device=name, kind="gpu", minimum_watts=self.lowest, maximum_watts=self.highest
            )
            for name in self.names
        )
        if self.has_cpu:
            cpu = LimitRange(device="c", kind="cpu", minimum_watts=CPU_WATTS_MIN, maximum_watts=300)
            self.devices.found([cpu])
            self.devices.loaded({"c": DeviceLoad(draw_watts=CPU_WATTS, is_capped=None)}, 0)

    def draw(self, at):
        limit = next(watts for when, watts in reversed(self.limits) if when + self.settle <= at)
        if at > self.load_ends or (at > 0 and at % self.pause_period > self.pause_period - 8):
            return 60
        return max(self.least_draw, min(self.demand, limit))

    async def set_limits(self, limits):
        if self.accepts_limits:
            self.limits.append((trio.current_time(), limits["GPU-0"]))

    async def read(self):
        limit, draw = self.limits[-1][1], self.draw(trio.current_time())
        peak = self.overshoot if self.chance.random() < 0.05 else self.chance.uniform(-0.02, 0.02)
        return [
            EnforcedLimit(
                device=name,
                enforced_watts=limit,
                requested_watts=limit,
                draw_watts=round(draw * (1 + peak)),
            )
            for name in self.names
        ]

    def snapshot(self):
        now = trio.current_time()
        if int(now) != self.latest.sequence:
            load = self.gpus * self.draw(now - self.meter_lag) + self.has_cpu * CPU_WATTS
            load += self.rest + now * self.fans_per_second
            kept = math.exp((self.latest.taken_at_seconds - now) / self.fans_seconds)
            self.heat = kept * self.heat + (1 - kept) * self.draw(now) / self.highest
            load += self.fans_watts * self.heat**3
            watts = load / self.supply * self.chance.uniform(0.99, 1.01)
            watts = self.stuck_watts or watts * self.meter_ratio
            node = NodePower(
                power_watts=watts, source="ipmi", is_estimated=not self.has_meter, age_seconds=0
            )
            reading = bare_gpu(throttle_reasons=self.throttle_reasons)
            self.latest = Snapshot(
                taken_at_seconds=now,
                sequence=int(now),
                power=PowerState(node=node),
                gpus=(GpuState(uuid="GPU-0", is_up=True, reading=reading),),
            )
        return self.latest

    def calibrate(self, *, repeats=False, hold_seconds=10):
        experiment = Experiment(
            self,
            set_limits=self.set_limits,
            snapshot=self.snapshot,
            clock=trio.current_time,
            hold_seconds=hold_seconds,
        )

        async def run():
            steps = await experiment.run()
            if repeats:
                await experiment.repeat_for_late_meter(steps)
            self.steps = steps
            return await finish(experiment, steps)

        return trio.run(run, clock=MockClock(autojump_threshold=0))


async def finish(experiment, steps):
    arguments = steps, experiment.parts, experiment.efficiency, 0.05
    return analyze(*arguments, await experiment.hold_full_load(analyze(*arguments)))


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


@pytest.mark.costly
@pytest.mark.parametrize("fans_seconds", [20, 60, 120])
def test_stored_reserve_covers_fans_that_lag(fans_seconds):
    machine = Machine(rest=500, fans_watts=280, fans_seconds=fans_seconds)

    assert 780 <= stored_reserve(machine.calibrate(hold_seconds=20), 1000) <= 850


@pytest.mark.costly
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
    table = "\n".join(_render(document, margin_ratio=0.05))
    assert (f"at most {result.measured.rest_watts:,} W" in table) != is_stored
    assert _is_inconclusive(document, reserve_watts=800) != is_stored
    assert not _is_inconclusive(document, reserve_watts=900)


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
    """Regains part of its power from its peers only late in a step."""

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

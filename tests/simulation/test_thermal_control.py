"""Thermal control on the simulated machine: hours of heat, failing fans and bad sensors."""

import random
from dataclasses import replace

import pytest

from esnode.control.cooling.policy import ThermalSettings
from esnode.drivers.simulated.machine import FaultInjected
from tests.support.harness.control.thermal_bench import ThermalBench, run_disturbances

HELD_SECONDS_MAX = 20.0
"""The longest time for which a GPU may be so hot that it throttles itself.

A heat sink has a time constant of 20 to 30 s, and the agent needs three readings, which take 10 s.
"""

CHANGES_PER_HOUR_MAX = 100
TURNS_PER_HOUR_MAX = 8
STATE_CHANGES_PER_HOUR_MAX = 16
"""The most changes of a GPU's thermal state in an hour."""

CALM_SECONDS = 2 * 3600.0

HASTY = ThermalSettings(
    reset_celsius=0.0,
    reset_seconds=0.0,
    penalty_min_seconds=0.0,
    penalty_max_seconds=0.0,
)
"""Deliberately bad thermal settings.

They raise a GPU's lowered power limit again at once, without hysteresis.
"""

GREEDY = replace(HASTY, raise_ratio=0.2, raise_seconds=10.0)
"""Thermal settings that are even worse than `HASTY`: they also raise a limit as fast as they
lowered it.
"""


def problems(bench: ThermalBench, hours: float) -> list[str]:
    """List the GPUs that overheated for too long, or whose limit or thermal state changed too
    often.
    """
    found = []
    for uuid, seen in bench.seen.items():
        if seen.held_seconds_max > HELD_SECONDS_MAX:
            found.append(f"{uuid}: at slowdown for {seen.held_seconds_max:.0f} s")
        if seen.most_changes_in_an_hour() > CHANGES_PER_HOUR_MAX:
            found.append(f"{uuid}: {seen.most_changes_in_an_hour()} changes in an hour")
        if seen.turns() > TURNS_PER_HOUR_MAX * hours:
            found.append(f"{uuid}: turned around {seen.turns()} times")
        if len(seen.words) > STATE_CHANGES_PER_HOUR_MAX * hours:
            found.append(f"{uuid}: another state {len(seen.words)} times")
    return found


def ceilings(bench: ThermalBench) -> list[int | None]:
    return [care.ceiling_watts for care in bench.latest.values()]


@pytest.mark.parametrize(
    ("seed", "spec", "look_seconds"),
    [
        pytest.param(0, "h100x2", 1.0, id="h100-every-second"),
        pytest.param(1, "h100x2", 5.0, id="h100-every-5-seconds"),
        pytest.param(2, "h200x1", 5.0, id="h200-every-5-seconds"),
        pytest.param(3, "b200x1", 1.0, id="b200-every-second"),
        pytest.param(4, "b200x2", 5.0, id="b200-every-5-seconds"),
        pytest.param(5, "a100x2", 5.0, id="a100-every-5-seconds"),
        pytest.param(6, "l40sx2", 5.0, id="l40s-every-5-seconds"),
    ],
)
def test_gpus_survive_a_heat_event_and_return_to_full_power(
    seed: int, spec: str, look_seconds: float
) -> None:
    bench = ThermalBench(spec, seed=str(seed), look_seconds=look_seconds)

    run_disturbances(bench, random.Random(seed), hours=4)
    bench.run(CALM_SECONDS)

    assert problems(bench, hours=4) == []
    assert any(seen.changes for seen in bench.seen.values()), "the weather was never bad"
    assert set(ceilings(bench)) == {None}


def test_lasting_heat_wave_settles_at_a_steady_limit() -> None:
    bench = ThermalBench("h100x1")
    bench.load(1.0)
    bench.heat(50.0)
    bench.run(1800.0)
    (seen,) = bench.seen.values()
    settled_at = bench.now

    bench.run(2 * 3600.0)

    assert seen.turns(since_seconds=settled_at) <= 1
    assert seen.held_seconds_max <= HELD_SECONDS_MAX
    assert not seen.stopped


@pytest.mark.parametrize("cooling_ratio", [0.3, 0.5, 0.7])
def test_a_weak_fan_lowers_its_own_gpu_alone(cooling_ratio: float) -> None:
    bench = ThermalBench("h100x2", look_seconds=5.0)
    bench.load(1.0)
    bench.run(600.0)

    bench.cool(0, cooling_ratio)
    bench.run(6 * 3600.0)

    broken, sound = bench.seen.values()
    assert broken.changes
    assert not sound.changes
    assert problems(bench, hours=6) == []


def test_stopped_fan_drains_the_gpu_and_stops_its_work() -> None:
    bench = ThermalBench("h100x2")
    bench.load(1.0)
    bench.run(600.0)

    bench.cool(0, 0.1)
    bench.run(3600.0)

    broken, sound = bench.seen.values()
    assert broken.drained
    assert broken.stopped
    assert broken.held_seconds_max <= 60.0
    assert broken.hottest_celsius < 95.0
    assert not sound.drained


def test_bursty_load_on_a_weak_fan_causes_few_limit_reversals() -> None:
    bench = ThermalBench("h100x1", look_seconds=2.0)
    bench.cool(0, 0.5)
    for _ in range(18):
        bench.load(1.0)
        bench.run(600.0)
        bench.load(0.0)
        bench.run(600.0)

    (seen,) = bench.seen.values()
    early, late = seen.turns(0.0, 7200.0), seen.turns(14_400.0, 21_600.0)
    assert seen.changes
    assert late <= early
    assert seen.turns() <= TURNS_PER_HOUR_MAX * 6


def test_stuck_sensor_is_compensated_by_hardware_throttle_flags() -> None:
    bench = ThermalBench("h100x1")
    bench.load(0.1)
    bench.run(300.0)
    bench.happen(FaultInjected(gpu=bench.machine.gpus[0].uuid, kind="sensor-stuck"))

    bench.load(1.0)
    bench.heat(50.0)
    bench.run(4 * 3600.0)

    (seen,) = bench.seen.values()
    (care,) = bench.latest.values()
    assert care.ceiling_watts is not None
    assert seen.held_seconds_max <= HELD_SECONDS_MAX
    assert seen.held_seconds_total <= 300.0
    assert seen.most_changes_in_an_hour() <= CHANGES_PER_HOUR_MAX


@pytest.mark.parametrize("loss", ["blind", "silent"])
def test_lost_sensor_holds_the_current_limit(loss: str) -> None:
    bench = ThermalBench("h100x1")
    bench.load(1.0)
    bench.heat(50.0)
    bench.run(900.0)
    (uuid,) = bench.seen
    (held,) = ceilings(bench)
    assert held is not None

    getattr(bench, loss).add(uuid)
    bench.heat(30.0)
    bench.run(4 * 3600.0)

    assert ceilings(bench) == [held]
    assert bench.latest[uuid].state_name == "unknown"
    assert not bench.latest[uuid].accepts_jobs

    getattr(bench, loss).clear()
    bench.run(CALM_SECONDS)

    assert ceilings(bench) == [None]
    assert bench.latest[uuid].accepts_jobs


def test_thermal_checks_fail_without_thermal_control() -> None:
    bench = ThermalBench("h100x1", is_enforcing=False)
    bench.load(1.0)
    bench.heat(50.0)

    bench.run(1800.0)

    assert problems(bench, hours=0.5)


def shifting_work_in_hot_air(settings: ThermalSettings | None) -> list[str]:
    """Alternate 5 minutes of high and low load for two hours in hot air.

    Return a description of each case in which the GPU overheated for too long, or its limit changed
    too often.
    """
    bench = ThermalBench("h100x1", settings=settings, look_seconds=2.0)
    bench.heat(46.0)
    for _ in range(12):
        bench.load(1.0)
        bench.run(300.0)
        bench.load(0.3)
        bench.run(300.0)
    return problems(bench, hours=2)


def test_varying_load_in_hot_air_stays_within_thermal_bounds() -> None:
    assert shifting_work_in_hot_air(None) == []


@pytest.mark.parametrize(
    ("settings", "complaint"),
    [
        pytest.param(HASTY, "turned around", id="no-hysteresis"),
        pytest.param(HASTY, "changes in an hour", id="no-hysteresis-counts"),
        pytest.param(GREEDY, "another state", id="no-patience"),
    ],
)
def test_thermal_control_without_hysteresis_oscillates(
    settings: ThermalSettings, complaint: str
) -> None:
    assert any(complaint in problem for problem in shifting_work_in_hot_air(settings))

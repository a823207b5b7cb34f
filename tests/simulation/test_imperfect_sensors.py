"""Tests how the agents divide a rack's power when their meters have unknown delay and noise."""

import json
import random

import pytest

from esnode.drivers.simulated.demand_traces import write_demand_trace
from esnode.drivers.simulated.sensors import parse_sensors, random_sensors
from simulations import replay
from simulations.power.trace_node import inlet_watts
from simulations.power.trace_rack import TraceRack
from simulations.replay import demand, demand_score
from tests.support.builders.demand_traces import GPUS, budget_for, trace_of


def with_pause(at, gpu):
    return 70 if 30 <= at < 50 else 690


@pytest.mark.parametrize("meter", ["period=10", "lag=2", "mean=60"])
def test_pause_between_jobs_leaves_the_limits_as_they_were(meter):
    trace = trace_of(65, with_pause)

    _, limits = demand.evaluate(trace, budget_for(trace, 680), sensors=parse_sensors(meter))

    assert min(limits[-1]) >= min(limits[290]) > 670


@pytest.mark.parametrize(("meter", "seconds"), [("ideal", 18), ("realistic", 50)])
def test_load_beyond_the_reserve_is_corrected(meter, seconds):
    trace = trace_of(280, 690)
    budget = budget_for(trace, 500)
    rack = TraceRack(trace, budget, sensors=parse_sensors(meter))
    (node,) = rack.nodes.values()
    rack.at(60, lambda: setattr(node.gpus, "extra_watts", 900))

    draws = [inlet_watts(sum(row), GPUS) + 900 for row in rack.play()]

    assert draws[590] > 1.05 * budget
    assert 0.8 * budget < min(draws[600:]) <= max(draws[600 + 10 * seconds :]) <= 1.02 * budget
    assert max(draws[900 + 10 * seconds :]) <= budget
    assert draws[-1] > 0.92 * budget


@pytest.mark.parametrize("seed", range(4))
def test_peak_holds_every_minute_and_gains_behind_any_sensors(seed):
    trace = trace_of(150, 680, with_pause, lambda at, gpu: 700 if at > 70 else 70)
    budget, sensors = budget_for(trace, 330), random_sensors(random.Random(seed))

    result, _ = demand.evaluate(trace, budget, int(1.25 * budget), seed, sensors=sensors)

    assert result["highest_minute_ratio"] <= 1
    assert result["work_percent"] > result["static_work_percent"] + 10


@pytest.mark.parametrize(
    ("meter", "seconds"), [("period=5,mean=120,noise=0.01", 3), ("period=10,mean=300", 100)]
)
def test_peak_holds_every_minute_if_the_load_rose_before_a_restart(meter, seconds):
    trace = trace_of(400, lambda at, gpu: 70 if at < 10 else 690)
    budget = budget_for(trace, 400)
    rack = TraceRack(trace, budget, peak_watts=int(1.25 * budget), sensors=parse_sensors(meter))
    (node,) = rack.nodes.values()
    rack.at(9 + seconds, node.stop)
    rack.at(10 + seconds, node.start)

    limits = rack.play()

    assert demand_score.highest_minute_watts(trace, limits) <= budget
    assert min(limits[-1]) > 440


@pytest.mark.parametrize(
    ("meter", "seconds"), [("period=120,mean=120,noise=0.01", 8), ("period=90,mean=90", 1)]
)
def test_peak_holds_every_minute_if_a_meter_refreshes_rarely_after_a_restart(meter, seconds):
    trace = trace_of(300, lambda at, gpu: 70 if at < 70 else 690)
    budget = budget_for(trace, 400)
    sensors = parse_sensors(meter)
    rack = TraceRack(trace, budget, peak_watts=int(1.25 * budget), sensors=sensors, seed=seconds)
    (node,) = rack.nodes.values()
    rack.at(69 + seconds, node.stop)
    rack.at(70 + seconds, node.start)

    assert demand_score.highest_minute_watts(trace, rack.play()) <= budget


def test_flickering_throttle_flag_costs_little():
    trace = trace_of(40, 680, 420, 70)
    budget = budget_for(trace, 370)

    ideal, _ = demand.evaluate(trace, budget)
    result, _ = demand.evaluate(trace, budget, sensors=parse_sensors("flicker=0.3"))

    assert result["work_percent"] > ideal["work_percent"] - 1


def limited(peak_ratio, *limits):
    """Set temporary power limits on a busy rack, and measure the following minute.

    Each limit is a pair: its fraction of the budget, and whether it limits only the mean draw.

    Returns three values: the mean draw as a fraction of the budget, the highest sum of GPU limits,
    and a function that converts a fraction of the budget to the sum of GPU limits that it allows.
    """
    trace = trace_of(125, 690, 690)
    budget = budget_for(trace, 450)
    peak = peak_ratio and int(peak_ratio * budget)
    rack = TraceRack(trace, budget, peak_watts=peak, sensors=parse_sensors("realistic"))
    for ratio, is_mean in limits:
        watts = int(ratio * budget)
        rack.at(60, lambda watts=watts, is_mean=is_mean: rack.add_limit(watts, is_mean=is_mean))
    rows = rack.play()[650:]
    mean = sum(inlet_watts(sum(row), 2 * GPUS) for row in rows) / len(rows)
    caps = max(map(sum, rows))
    return mean / budget, caps, lambda ratio: demand_score.pool_watts(trace, int(ratio * budget))


@pytest.mark.parametrize("peak_ratio", [None, 1.25])
def test_mean_limit_is_met_and_nearly_used(peak_ratio):
    mean, caps, pool = limited(peak_ratio, (0.75, True))

    assert 0.93 * 0.75 < mean <= 0.75
    assert pool(0.75) < caps <= pool(peak_ratio or 1)


@pytest.mark.parametrize(("mean_ratio", "strict_ratio"), [(0.75, 0.9), (0.9, 0.75)])
def test_mean_limit_beside_a_strict_limit_bounds_the_caps(mean_ratio, strict_ratio):
    _, caps, pool = limited(1.25, (mean_ratio, True), (strict_ratio, False))

    assert caps <= pool(0.75)


@pytest.mark.parametrize("peak_ratio", [None, 1.25])
def test_impossible_mean_limit_is_not_reported_as_a_missed_budget(peak_ratio):
    trace = trace_of(45, 690, 690)
    budget = budget_for(trace, 450)
    rack = TraceRack(trace, budget, peak_watts=peak_ratio and int(peak_ratio * budget))
    rack.at(15, lambda: rack.add_limit(1000, is_mean=True))

    limits = rack.play()

    assert max(limits[-1]) == 200
    assert {node.power.budget_control(node.now) for node in rack.nodes.values()} == {"meter"}


def test_peers_keep_a_mean_limit_for_a_silent_node():
    trace = trace_of(100, 690, 690, 690, 690)
    budget = budget_for(trace, 500)
    rack = TraceRack(trace, budget)
    rack.at(20, next(iter(rack.nodes.values())).stop)
    rack.at(21, lambda: rack.add_limit(int(0.8 * budget), is_mean=True))

    rows = rack.play()[350:]

    assert sum(inlet_watts(sum(row), 4 * GPUS) for row in rows) / len(rows) <= 0.8 * budget


def test_command_takes_a_meter(tmp_path, capsys):
    trace, file = trace_of(25, 680, 680), tmp_path / "demand.csv"
    write_demand_trace(file, trace, trace.rows)
    words = ["demand", str(file), "--budget", "6kW", "--peak", "7.5kW", "--json"]
    works = []

    for meter in ((), ("--meter", "period=10,mean=10,lag=2,noise=0.17")):
        assert replay.main([*words, *meter]) == 0
        works.append(json.loads(capsys.readouterr().out)["work_percent"])
    with pytest.raises(SystemExit, match="2"):
        replay.main([*words, "--meter", "noise=17"])

    assert works[0] > works[1]
    assert "--meter: 'noise=17' is invalid: noise must be from 0 to 0.5" in capsys.readouterr().err

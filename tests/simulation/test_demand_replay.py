"""Tests how simulated agents divide a rack's budget as the GPUs' load changes.

The agents do not know the true demand, and must estimate it from their sensors.
"""

import json
import subprocess
import sys

import pytest

from cluster.base.structs import replace
from esnode.drivers.base import PowerLimitRefused
from esnode.drivers.simulated.demand_traces import (
    read_demand_trace,
    write_demand_trace,
)
from esnode.drivers.simulated.sensors import REALISTIC
from esnode.power.measure.demand.hold import START_SECONDS
from simulations import replay
from simulations.power.trace_node import TraceGpus
from simulations.power.trace_rack import TraceRack, node_watts
from simulations.replay import demand, demand_score
from tests.support.builders.demand_traces import GPUS, SHARED, activity, budget_for, trace_of
from tests.support.harness.slow_cases import seeds


@pytest.mark.parametrize(
    ("loads", "static_watts", "ripple", "peak_ratio"),
    [
        pytest.param((680, 208, 120), 371, 0.07, None, id="light inference with ripple"),
        pytest.param((690, 500), 571, 0.015, None, id="full and 70 % load"),
        pytest.param((690, 500), 400, 0.015, None, id="both throttled"),
        pytest.param((680, 420, 120), 330, 0.015, 1.25, id="under a peak"),
    ],
)
def test_steady_load_causes_no_transfers_and_no_writes(loads, static_watts, ripple, peak_ratio):
    trace = trace_of(175, *loads, ripple=ripple)
    budget = budget_for(trace, static_watts)
    rack = TraceRack(trace, budget, peak_watts=peak_ratio and int(peak_ratio * budget))
    settled = []
    rack.at(START_SECONDS + 80, lambda: settled.append(activity(rack)))

    rack.play()

    assert activity(rack) == settled[0]


def test_idle_node_gives_its_watts_to_the_busy_one():
    trace = trace_of(30, 680, 70)

    result, limits = demand.evaluate(trace, budget_for(trace, 400))

    assert min(limits[-1][:GPUS]) > 590
    assert result["work_percent"] > result["static_work_percent"] + 20
    assert result["highest_limits_watts"] <= result["allowed_limits_watts"]


def test_short_pauses_keep_their_watts():
    trace = trace_of(60, 680, lambda at, gpu: 120 if at % 4 >= 3 else 680)

    result, limits = demand.evaluate(trace, budget_for(trace, 450))

    assert min(min(row[GPUS:]) for row in limits[200:]) > 380
    assert result["work_percent"] > result["static_work_percent"] - 2


def test_new_job_reaches_its_equal_share():
    trace = trace_of(50, 680, lambda at, gpu: 680 if at > 30 else 70)

    _, limits = demand.evaluate(trace, budget_for(trace, 350))

    assert min(limits[360][GPUS:]) > 280
    assert all(watts == pytest.approx(350, abs=12) for watts in limits[-1])


class GpusWithClocks(TraceGpus):
    def _megahertz(self, index):
        return round(1980 * self.limits_watts[index] / self._demand()[index])

    def _reading(self, index, limit):
        return replace(super()._reading(index, limit), clock_sm_max_hertz=1980e6)


def test_gang_stages_slow_down_equally_and_then_stay_put(monkeypatch):
    monkeypatch.setattr("simulations.power.trace_rack.TraceGpus", GpusWithClocks)
    trace = trace_of(90, 418, 481, jobs=("gang", "gang"))

    _, limits = demand.evaluate(trace, budget_for(trace, 371))

    first, second = min(limits[-1][:GPUS]) / 418, min(limits[-1][GPUS:]) / 481
    assert first == pytest.approx(second, abs=0.04)
    assert min(first, second) > 0.79  # equal watts would give 0.77
    assert limits[600] == limits[-1]


def test_gang_whose_demand_grows_while_power_is_scarce_catches_up():
    def growing(at, _):
        return 390 if at < 35 else 620

    trace = trace_of(60, growing, growing, 680, 680, jobs=("gang", "gang", "a", "b"))

    _, limits = demand.evaluate(trace, budget_for(trace, 450))

    assert sum(limits[-1][: 2 * GPUS]) > 0.9 * sum(limits[-1][2 * GPUS :])


def test_peak_does_more_work_and_holds_every_minute():
    trace = trace_of(100, 680, lambda at, gpu: 690 if at % 60 > 40 else 70)
    budget = budget_for(trace, 330)

    strict, _ = demand.evaluate(trace, budget)
    result, _ = demand.evaluate(trace, budget, int(1.25 * budget))

    assert result["work_percent"] > max(strict["work_percent"], result["tuned_static_work_percent"])
    assert result["highest_limits_watts"] <= result["allowed_limits_watts"]
    assert result["highest_minute_ratio"] <= 1


@pytest.mark.slow
@pytest.mark.skipif(not SHARED.exists(), reason="the recorded traces are not beside this checkout")
@pytest.mark.parametrize("peak_watts", [None, 31_200])
def test_recorded_demand_beats_static_caps_behind_a_late_meter(peak_watts):
    trace = read_demand_trace(SHARED / "fixtures/demand/llm-and-training.csv.gz")

    # Under a strict budget, the servers' pauses are free for training only without a reserve.
    result, _ = demand.evaluate(
        trace, 24_960, peak_watts, sensors=REALISTIC, has_reserve=peak_watts is not None
    )

    assert result["work_percent"] > result["static_work_percent"]


def test_very_high_peak_still_holds_every_minute():
    trace = trace_of(120, *[lambda at, gpu: 700 if at > 40 else 70] * 2)
    budget = budget_for(trace, 220)

    result, _ = demand.evaluate(trace, budget, 3 * budget)

    assert 0.9 < result["highest_minute_ratio"] <= 1


def test_unknown_draws_bring_the_caps_back_within_the_budget():
    trace = trace_of(60, 680, 680, 70)
    budget = budget_for(trace, 300)
    rack = TraceRack(trace, budget, peak_watts=int(1.25 * budget))
    for node in rack.nodes.values():
        rack.at(35, lambda node=node: setattr(node.gpus, "reports_draw", False))

    limits = rack.play()

    strict = demand_score.pool_watts(trace, budget)
    assert sum(limits[340]) > 1.2 * strict
    assert max(map(sum, limits[450:])) <= strict


def test_peers_make_up_for_a_silent_node_at_its_cap():
    trace = trace_of(110, *[lambda at, gpu: 700 if at > 30 else 70] * 3)
    budget = budget_for(trace, 300)
    rack = TraceRack(trace, budget, peak_watts=int(1.25 * budget))
    rack.at(29, next(iter(rack.nodes.values())).stop)

    limits = rack.play()

    assert min(limits[-1][:GPUS]) > max(limits[-1][GPUS:]) + 50
    assert demand_score.highest_minute_watts(trace, limits) <= 0.98 * budget


def test_peers_make_up_for_a_silent_node_that_missed_a_budget_cut():
    trace = trace_of(130, *[lambda at, gpu: 700 if at > 30 else 70] * 5)
    before, budget = budget_for(trace, 700), budget_for(trace, 350)
    rack = TraceRack(trace, before, peak_watts=int(1.25 * before))
    silent, *others = rack.nodes.values()

    def cut():
        rack.operator.set_budget(budget, peak_watts=int(1.25 * budget))
        for node in others:
            node.receive_records(rack.operator.count)

    rack.at(20, silent.stop)
    rack.at(21, cut)
    rack.play()

    views = [node.power.view(node.now) for node in others]
    floor, silent_ratio = (
        node_watts(GPUS, 200),
        1 - sum(v.ledgers[0].own_shares for v in views) / 1e9,
    )
    silent_cap = floor + silent_ratio * (1.25 * 0.97 * before - 5 * floor)
    assert sum(view.allowance_watts for view in views) + silent_cap <= 0.971 * budget


def test_peers_make_up_for_a_node_for_as_long_as_it_refuses_limits():
    trace = trace_of(170, *[lambda at, gpu: 700 if at > 100 else 70] * 3)
    budget = budget_for(trace, 380)
    rack = TraceRack(trace, budget, peak_watts=int(1.25 * budget))
    stuck, *others = rack.nodes.values()
    totals = []

    def refuse(device, watts):
        raise PowerLimitRefused("not supported")

    def fail():
        stuck.gpus.reports_draw, stuck.gpus.set_limit = False, refuse

    def add_up():
        allowances = sum(node.power.view(node.now).allowance_watts for node in others)
        totals.append(allowances + node_watts(GPUS, min(stuck.gpus.limits_watts)))

    rack.at(29, fail)
    for at in range(50, 170):
        rack.at(at, add_up)
    rack.play()

    assert max(totals) <= budget


def test_command_writes_limits_in_the_shape_of_the_trace(tmp_path, capsys):
    trace, file, out = trace_of(15, 680, 70), tmp_path / "demand.csv", tmp_path / "limits.csv"
    write_demand_trace(file, trace, trace.rows)

    code = replay.main(["demand", str(file), "--budget", "7kW", "--limits", str(out), "--json"])

    result, limits = json.loads(capsys.readouterr().out), read_demand_trace(out)
    assert (code, result["schema"]) == (0, "esnode.replay_demand/1")
    assert (limits.columns, limits.seconds) == (trace.columns, trace.seconds)
    assert demand_score.work_percent(trace, limits.rows) == result["work_percent"]


@pytest.mark.parametrize(
    ("seconds", "words", "message"),
    [
        (15, ("--budget", "1kW"), "need a --budget of at least 4932 W"),
        (15, ("--budget", "7kW", "--peak", "6kW"), "--peak must be above"),
        (5, ("--budget", "7kW"), "longer than the warm-up"),
    ],
)
def test_command_refuses_unusable_input(tmp_path, capsys, seconds, words, message):
    trace, file = trace_of(seconds, 680, 70), tmp_path / "demand.csv"
    write_demand_trace(file, trace, trace.rows)

    assert replay.main(["demand", str(file), *words]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.slow
def test_scores_agree_with_the_independent_scorer(tmp_path):
    pytest.importorskip("numpy", reason="the independent scorer needs numpy")
    file, scorer = SHARED / "fixtures/demand/two-node-jobs.csv.gz", SHARED / "bench/demand_score.py"
    if not (file.exists() and scorer.exists()):
        pytest.skip("the recorded traces and their scorer are not beside this checkout")
    trace, out = read_demand_trace(file), tmp_path / "limits.csv"
    limits = [[300 + 10 * gpu for gpu in range(32)] for _ in trace.rows]
    write_demand_trace(out, trace, limits)

    theirs = json.loads(subprocess.check_output([sys.executable, scorer, file, "25000", out]))

    ours = {
        "work": limits,
        "static": demand_score.static_limits(trace, 25_000),
        "clairvoyant": demand_score.clairvoyant_limits(trace, 25_000),
        "tuned_static": demand_score.tuned_static_limits(trace, 25_000),
    }
    for name, rows in ours.items():
        assert demand_score.work_percent(trace, rows) == pytest.approx(theirs[name], abs=0.01)
    minute = demand_score.highest_minute_watts(trace, limits) / 25_000
    assert minute == pytest.approx(theirs["highest_minute_ratio"])


def test_command_refuses_an_unwritable_output_before_it_runs(tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"):
        replay.main(["demand", "any.csv", "--budget", "7kW", "--limits", f"{tmp_path}/no/out.csv"])

    assert "--limits: cannot write" in capsys.readouterr().err


@pytest.mark.parametrize("seed", seeds(1, slow_count=3))
def test_starting_agents_keep_their_shares_until_they_know_their_demand(seed):
    trace = trace_of(3, 70, 70, 70)
    rack = TraceRack(trace, budget_for(trace, 400), seed=seed)

    rack.play()

    assert activity(rack)[0] == 0

"""Jobs that alternate between work and pauses run as fast under esnode as under fixed GPU limits.

The racks are simulated, with imperfect sensors.
"""

import json
from statistics import fmean

import pytest

from esnode.drivers.simulated.demand_traces import write_demand_trace
from esnode.drivers.simulated.sensors import parse_sensors
from simulations import replay
from simulations.power.trace_rack import TraceRack
from simulations.replay import demand, demand_score
from simulations.replay.generated_demand import generate_demand
from tests.support.builders.demand_traces import GPUS, budget_for, trace_of

SENSORS = parse_sensors("realistic,gpu-mean=1,flicker=0.1")


def pausing(busy_seconds, pause_seconds):
    """Return a power demand that alternates bursts and pauses.

    It begins after the warm-up, which is not scored.
    """
    period = busy_seconds + pause_seconds
    return lambda at, gpu: 690 if at >= 20 and (at - 20) % period < busy_seconds else 120


@pytest.mark.parametrize("peak_ratio", [None, 1.25])
@pytest.mark.parametrize(
    ("busy_seconds", "pause_seconds"),
    [
        (5, 30),
        pytest.param(5, 240, marks=pytest.mark.slow),
        pytest.param(40, 240, marks=pytest.mark.slow),
    ],
)
def test_pausing_job_keeps_the_speed_of_static_caps(busy_seconds, pause_seconds, peak_ratio):
    seconds = 20 + 3 * busy_seconds + 2 * pause_seconds
    trace = trace_of(seconds, 690, 690, pausing(busy_seconds, pause_seconds))
    budget = budget_for(trace, 370)

    result, _ = demand.evaluate(
        trace, budget, peak_ratio and int(peak_ratio * budget), sensors=SENSORS
    )

    assert result["worst_job_gain_points"] >= -1.5
    assert result["highest_limits_watts"] <= result["allowed_limits_watts"]
    assert result["highest_minute_ratio"] <= 1


def test_pause_that_outlasts_the_hold_releases_the_watts_until_the_next_burst():
    trace = trace_of(360, 690, pausing(15, 312))

    _, limits = demand.evaluate(trace, budget_for(trace, 370))

    paused = [limits[10 * at][GPUS] for at in (330, 345, 359)]
    assert paused == pytest.approx([370, 200, 370], abs=10)


@pytest.mark.parametrize("are_processes_visible", [True, False])
def test_ended_job_gives_its_watts_to_a_lower_priority_within_seconds(are_processes_visible):
    trace = trace_of(42, 690, lambda at, gpu: 690 if at < 30 else 70)
    rack = TraceRack(trace, budget_for(trace, 403), sensors=SENSORS)
    running, ending = rack.nodes.values()
    rack.at(0, lambda: setattr(running._link.estimator, "power_class", lambda: (3, "")))
    if not are_processes_visible:
        ending.gpus.has_process = lambda index: False

    limits = rack.play()

    assert limits[290][0] < 320
    assert limits[-1][0] > 590


@pytest.mark.parametrize("meter", ["realistic", "period=60,mean=60"])
def test_every_minute_holds_when_all_paused_jobs_wake_at_once(meter):
    trace = trace_of(150, 690, *[lambda at, gpu: 120 if 15 < at < 80 else 700] * 3)
    budget = budget_for(trace, 330)

    result, limits = demand.evaluate(
        trace, budget, int(1.25 * budget), sensors=parse_sensors(meter)
    )

    tuned_watts = next(iter(demand_score.tuned_static_limits(trace, budget)))[0]
    assert limits[790][0] > tuned_watts + 30
    assert result["highest_minute_ratio"] <= 1


def test_no_reserve_trades_the_pausing_job_for_total_work(tmp_path, capsys):
    trace = trace_of(60, 690, pausing(5, 30))
    file = tmp_path / "demand.csv"
    write_demand_trace(file, trace, trace.rows)
    words = ["demand", str(file), f"--budget={budget_for(trace, 370)}", "--no-reserve", "--json"]

    assert replay.main(words) == 0

    result = json.loads(capsys.readouterr().out)
    assert result["work_percent"] > result["static_work_percent"] + 5
    assert result["jobs_gain_points"]["job1"] == result["worst_job_gain_points"] < -10


@pytest.mark.parametrize("pattern", ["idle", "pauses"])
def test_generated_hour_is_repeatable_and_has_the_recorded_mean(pattern):
    trace = generate_demand(2, pattern, seed=1)

    assert trace == generate_demand(2, pattern, seed=1) != generate_demand(2, pattern, seed=2)
    assert len(trace.rows) == 3600
    assert 270 <= fmean(map(fmean, trace.rows)) <= 320


def test_generate_refuses_to_overwrite_a_file(tmp_path, capsys):
    file = tmp_path / "demand.csv"
    file.write_text("recorded")

    assert replay.main(["demand", str(file), "--budget=7kW", "--generate=1"]) == 2
    assert "exists" in capsys.readouterr().err
    assert file.read_text() == "recorded"

"""Tests the search for a GPU's most efficient power limit.

The test data are real measurements of a workload's speed and draw at each limit.
"""

import json

import pytest

from esnode.drivers.simulated.sweeps import Step
from simulations.__main__ import main
from simulations.replay.power_curves import evaluate
from tests.benchmarks.power_optimizer import serving_runs, training_sweeps
from tests.conftest import SHARED_FIXTURES

TRACES = SHARED_FIXTURES / "traces"
needs_traces = pytest.mark.skipif(not TRACES.is_dir(), reason="the recorded traces are missing")


def test_a_draw_that_rises_without_a_slowdown_does_not_end_the_search():
    sweep = {600: Step(1, 500), 550: Step(1, 525), 400: Step(1, 400), 300: Step(2, 300)}
    assert evaluate([sweep], 0.05)["energy_saved_ratio"] == pytest.approx(0.2)


@pytest.mark.parametrize("sweep", [{300: Step(1, 300)}, {300: Step(1, 300), 200: Step(1.1, 200)}])
def test_without_an_allowed_step_the_highest_limit_stays(sweep):
    assert evaluate([sweep], 0.05)["energy_saved_ratio"] == 0


@needs_traces
@pytest.mark.parametrize(("allowance", "saving"), [(0.05, 0.09), (0.1, 0.13)])
@pytest.mark.parametrize(("noise", "most_over"), [(0, 0), (0.01, 6)])
def test_search_on_training_sweeps_saves_energy_within_the_slowdown(
    allowance, saving, noise, most_over
):
    result = evaluate(training_sweeps(TRACES), allowance, noise)
    assert result["energy_saved_ratio"] >= saving
    assert result["curves_over_allowance"] <= most_over
    assert result["default_curve_error_points"] <= 5


def test_replay_command_reports_energy_saved(tmp_path, capsys):
    file = tmp_path / "sweep.csv"
    words = ["replay", "power-curves", str(file), "--max-slowdown", "10%", "--json"]
    assert main(words) == 2
    file.write_text(
        "dataset,network,batch_size,optimizer,power_limit,time_per_epoch,average_power\n"
        "d,n,1,o,200,100,200\nd,n,1,o,150,108,150\n"
    )
    assert main(words) == 0
    assert json.loads(capsys.readouterr().out)["energy_saved_ratio"] == pytest.approx(0.19)


@needs_traces
def test_search_on_serving_sweeps_stays_within_the_slowdown():
    first, second = (outcome for _, _, outcome in serving_runs(TRACES))
    assert min(first.saved_ratio, second.saved_ratio) >= 0.2
    assert max(first.slowdown_ratio, second.slowdown_ratio) <= 0.05


@pytest.mark.parametrize(
    ("sweep", "saved"),
    [
        ({300: Step(1, 300), 290: Step(1.038, 288.6)}, 0),
        ({300: Step(1, 300), 270: Step(1, 270), 260: Step(1.038, 259.7)}, 0.1),
    ],
)
def test_search_takes_no_slowdown_for_a_negligible_saving(sweep, saved):
    assert evaluate([sweep], 0.05)["energy_saved_ratio"] == pytest.approx(saved)

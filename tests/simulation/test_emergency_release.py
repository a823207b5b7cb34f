"""An emergency throttle follows the excess that the rack's meter still shows, on real agents."""

import json

import pytest

from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

pytestmark = pytest.mark.slow


def play(scenario):
    """Return a scenario's result, in which the release must have caused no second overload."""
    done = run_life("tests.simulation.emergency_life", scenario)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    result = json.loads(done.stdout.splitlines()[-1])
    assert result["deepest_cut_ratio"] > 0.1
    assert result["minute_ratio"] <= 1
    assert not result["errors"]
    return result


@pytest.mark.parametrize("scenario", ["pausing_jobs", *slow_cases(["gone", "high_meter"])])
def test_throttle_ends_once_the_load_has_gone(scenario):
    result = play(scenario)

    assert result["last_cut_ratio"] == 0
    assert result["last_speed_percent"] >= result["usual_speed_percent"] - 2
    assert result["seconds_over"] == 0


@pytest.mark.parametrize(
    "scenario", ["halved", *slow_cases(["quartered", "strict_halved", "restart_between_jobs"])]
)
def test_jobs_get_what_the_remaining_load_leaves(scenario):
    result = play(scenario)

    assert result["jobs_ratio"] >= 0.945
    assert result["seconds_over"] == 0
    if scenario in ("halved", "quartered"):  # the GPUs reach their lowest limits at about 60%
        assert result["deepest_cut_ratio"] < 0.7


def test_pausing_jobs_regain_their_speed_behind_a_meter_that_reads_high():
    result = play("high_meter_pausing_jobs")

    assert result["last_speed_percent"] >= result["usual_speed_percent"] - 2
    assert result["seconds_over"] == 0


def test_pause_of_the_jobs_releases_nothing_that_their_work_needs():
    result = play("strict_pausing_jobs")

    assert 0 < result["last_cut_ratio"] < 0.75 * result["deepest_cut_ratio"]
    assert result["seconds_over"] == 0


def test_reports_claim_no_kept_budget_beside_an_overload_that_only_the_meter_sees():
    result = play("gone")

    assert result["overload_status"].startswith("partly_enforced A peak")
    assert result["last_status"].startswith("enforced A minute")
    assert "for a minute, at about" in result["capacity"]
    assert "which is above the budget" in result["capacity"]
    assert "never above" not in result["capacity"]

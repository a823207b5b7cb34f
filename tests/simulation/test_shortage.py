"""Runs the scenarios of `shortage_life`, in which jobs leave a rack that is short of power."""

import pytest

from tests.support.harness.agent.forked_commands import run_life


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario", ["freed_watts", "older_destination", "both_short", "one_row", "stalling_driver"]
)
def test_job_moves_for_power_when_both_racks_together_gain(scenario):
    done = run_life("tests.simulation.shortage_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

"""Tests that a job can leave a node or a GPU of a busy cluster. See `leaving_life.py`."""

import pytest

from tests.simulation.leaving_life import SCENARIOS
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

QUICK, *OTHERS = (scenario.__name__ for scenario in SCENARIOS)


@pytest.mark.parametrize("scenario", [QUICK, *slow_cases(OTHERS)])
def test_job_that_must_leave_takes_its_turn_in_the_queue(scenario):
    done = run_life("tests.simulation.leaving_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

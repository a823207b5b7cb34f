"""Tests which jobs `esnode job wait` waits for. The scenarios are in `wait_life.py`."""

import pytest

from tests.simulation.wait_life import SCENARIOS
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

QUICK, *OTHERS = (scenario.__name__ for scenario in SCENARIOS)


@pytest.mark.parametrize("scenario", [QUICK, *slow_cases(OTHERS)])
def test_wait_covers_the_jobs_that_it_names(scenario):
    done = run_life("tests.simulation.wait_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

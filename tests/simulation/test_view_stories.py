"""Tests the web view of whole agents. See `view_life.py`."""

import pytest

from tests.simulation.view_life import SCENARIOS
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

QUICK, *OTHERS = (scenario.__name__ for scenario in SCENARIOS)


@pytest.mark.parametrize("scenario", [QUICK, *slow_cases(OTHERS)])
def test_reader_gets_the_stated_result(scenario):
    done = run_life("tests.simulation.view_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

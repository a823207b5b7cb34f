"""Tests that usage outlives its node, and that periods add up. See `usage_life.py`."""

import pytest

from tests.simulation.usage_life import SCENARIOS
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

QUICK, *OTHERS = (scenario.__name__ for scenario in SCENARIOS)


@pytest.mark.parametrize("scenario", [QUICK, *slow_cases(OTHERS)])
def test_report_has_the_stated_usage(scenario):
    done = run_life("tests.simulation.usage_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

"""Tests shared GPUs, retries and updates in a busy cluster. See `shared_queue_life.py`."""

import pytest

from tests.simulation.shared_queue_life import SCENARIOS
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

QUICK, *OTHERS = (scenario.__name__ for scenario in SCENARIOS)


@pytest.mark.parametrize("scenario", [QUICK, *slow_cases(OTHERS)])
def test_queue_keeps_its_order_and_the_latest_command(scenario):
    done = run_life("tests.simulation.shared_queue_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

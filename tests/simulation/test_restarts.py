"""An agent that restarts keeps every power limit and throttle that was in force."""

import pytest

from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.slow_cases import slow_cases

SLOW = ["fast_clock_after_reboot", "load_without_a_slot", "dead_reader", "ended_overload"]


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["fast_clock", "overloaded_bank", *slow_cases(SLOW)])
def test_restriction_outlasts_a_restart(scenario):
    done = run_life("tests.simulation.restart_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["queue_of_a_slow_peer", "queues_of_slow_peers"])
def test_restarted_node_waits_for_the_queue_of_a_slow_peer(scenario):
    done = run_life("tests.simulation.restart_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

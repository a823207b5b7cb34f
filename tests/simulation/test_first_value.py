"""A meter's first value raises no cap, and waiting for its second costs a healthy rack little."""

import json

import pytest

from tests.support.harness.agent.forked_commands import run_life

pytestmark = pytest.mark.slow


def measure(case):
    done = run_life("tests.simulation.first_value_life", case)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return json.loads(done.stdout.splitlines()[-1])


@pytest.mark.parametrize("case", ["node:freeze+crash+rise+start", "node:freeze+off+rise+start"])
def test_meter_that_freezes_just_before_its_agent_ends_keeps_the_budget(case):
    assert measure(case)["minute_ratio"] <= 1


def test_coarse_meter_of_a_restarted_idle_node_hardly_slows_its_neighbour():
    # An agent that trusts the first value reaches 99.7%.
    assert measure("node:cool+coarse=200+idle+stop+start")["speed_percent"] >= 97.7

"""Tests what the commands tell of a job after moves and outages. See `story_life.py`."""

import pytest

from tests.support.harness.agent.forked_commands import run_life


@pytest.mark.parametrize(
    "scenario",
    [
        "moves_add_up_and_say_why",
        "silent_node_keeps_its_jobs_states",
    ],
)
def test_job_story(scenario):
    done = run_life("tests.simulation.story_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

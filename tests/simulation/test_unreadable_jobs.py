"""Tests a cluster in which a job has a record of a later release. See `unreadable_job_life.py`."""

import pytest

from tests.support.harness.agent.forked_commands import run_life


@pytest.mark.slow
@pytest.mark.parametrize(
    "scenario",
    [
        "running_job",
        "cancelled_job",
        "recovered_job",
        "recovery_of_a_node_that_still_runs",
        "job_that_may_have_moved",
        "return_to_a_node_that_cannot_read_the_job",
    ],
)
def test_unreadable_job(scenario):
    done = run_life("tests.simulation.unreadable_job_life", scenario)

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

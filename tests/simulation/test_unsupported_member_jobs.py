"""Tests that no job is sent to an agent before 0.13.0. See `unsupported_member_life.py`."""

from tests.support.harness.agent.forked_commands import run_life


def test_jobs_wait_until_the_member_is_upgraded():
    done = run_life("tests.simulation.unsupported_member_life")

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

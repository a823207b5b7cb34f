"""When a job is stopped, its shell's signal trap can finish the command that saves its state."""

import signal

import pytest

from tests.support.harness.jobs.job_processes import bench

pytestmark = pytest.mark.process

SCRIPT = """
trap 'sleep 0.5; echo $? >> saved; exit' TERM    # sleep stands for cp, rsync or tar
for i in 1 2 3 4 5 6 7 8; do sh -c 'echo worker; exec sleep 280' & done; wait
"""
COMMANDS = {
    "bash": ("bash", "-c", SCRIPT),
    "sh": ("sh", "-c", SCRIPT),
    "exit trap": ("bash", "-c", SCRIPT.replace("TERM", "EXIT")),
    "below a shell": ("bash", "-c", 'bash -c "$0" | tee log; echo next >> saved', SCRIPT),
    "below a launcher": ("timeout", "1h", "bash", "-c", SCRIPT),
}


def stopped_trap(jobs, command):
    """Start and stop a job.

    Return the exit code of the command in its signal trap, and how the job ended.
    """
    job = jobs.start(*command)
    jobs.wait_for_output(job, "worker\n" * 8)
    jobs.adapter.stop(job)
    end = jobs.wait_for_end(job).end
    saved = jobs.path(job, "work/saved")
    return saved.exists() and saved.read_text(), end


@pytest.mark.parametrize("stops_count", [1, pytest.param(10, marks=pytest.mark.slow)])
@pytest.mark.parametrize("groups", ["any", "none"])
@pytest.mark.parametrize("name", COMMANDS)
def test_every_trap_finishes(tmp_path, name, groups, stops_count):
    with bench(tmp_path / "jobs", groups) as jobs:
        results = [stopped_trap(jobs, COMMANDS[name]) for _ in range(stops_count)]

    assert results.count(("0\n", "stopped")) == stops_count, results


def test_a_trap_is_killed_after_the_grace_period(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        job = jobs.bash(SCRIPT.replace("0.5", "280"), stop={"grace": "1s"})
        jobs.wait_for_output(job, "worker\n" * 8)

        jobs.adapter.stop(job)

        status = jobs.wait_for_end(job)
        assert (status.end, status.exit_signal) == ("killed", signal.SIGKILL)

"""The agent asks a job to save a checkpoint only once at a time.

Its signals reach the process that saves before the job's workers and wrapper scripts.
"""

import sys

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench

SAVES_WHEN_RELEASED = """
import os, pathlib, signal, time

def save(*_):
    print("saving")
    while not os.path.exists("release"):
        time.sleep(0.02)
    pathlib.Path("checkpoint_ready").touch()

signal.signal(signal.SIGUSR1, save)
signal.signal(signal.SIGUSR2, lambda *_: print("probe"))
print("training")
time.sleep(600)
"""
LOOP_WITH_FULL_DISK = """
import time, esnode_hook

def save():
    raise OSError("disk full")

for step in range(1, 10_000):
    esnode_hook.checkpoint_if_requested(step, save)
    print("training")
    time.sleep(0.1)
"""
TRAINER_WITH_WORKER = """
import ctypes, os, signal, sys, time

worker = os.fork()
if worker == 0:
    ctypes.CDLL(None).prctl(15, b"pt_data_worker")
    print("worker")
    time.sleep(600)

def save(*_):
    time.sleep(0.5)
    print("worker died" if os.waitpid(worker, os.WNOHANG)[0] else "saved")
    sys.exit(0)

signal.signal(signal.SIGTERM, save)
print("training")
time.sleep(600)
"""


@pytest.fixture(params=["any", "none"], ids=["cgroups", "no-cgroups"])
def jobs(request, tmp_path):
    with bench(tmp_path / "jobs", request.param) as jobs:
        yield jobs


def wait_for_lines(jobs, job, *lines):
    wait_until(lambda: all(line in jobs.output(job) for line in lines), seconds=60, why=lines[-1])


def test_a_second_caller_awaits_the_request_in_flight(jobs):
    job = jobs.start(sys.executable, "-uc", SAVES_WHEN_RELEASED, checkpoint={"class": "app"})
    wait_for_lines(jobs, job, "training")
    jobs.adapter.checkpoint(job)
    wait_for_lines(jobs, job, "saving")

    jobs.adapter.checkpoint(job)
    jobs.signal_main(job, "SIGUSR2")  # handled after any earlier SIGUSR1
    wait_for_lines(jobs, job, "probe")
    assert not jobs.adapter.is_saved(job)
    jobs.path(job, "work/release").touch()

    wait_until(lambda: jobs.adapter.is_saved(job), seconds=60, why="the save")
    assert jobs.output(job).count("saving") == 1


def test_a_failed_save_of_the_hook_does_not_allow_the_stop(jobs):
    job = jobs.start(
        sys.executable, "-c", LOOP_WITH_FULL_DISK, checkpoint={"class": "app"}, instrument=True
    )
    jobs.wait_for_output(job, "training")

    jobs.adapter.checkpoint(job)

    def has_reported():
        jobs.adapter.saved_at_unix_seconds(job)
        return "disk full" in jobs.look(job).training.failure

    wait_until(has_reported, seconds=60, why="the hook reports the failure")
    assert not jobs.adapter.is_saved(job)
    assert jobs.look(job).is_running


@pytest.mark.parametrize("wrapper", ['exec "$@"', '"$@"; echo published', 'timeout 600 "$@"'])
def test_workers_and_wrappers_are_stopped_after_the_process_that_saves(jobs, wrapper):
    job = jobs.start("bash", "-c", wrapper, "-", sys.executable, "-uc", TRAINER_WITH_WORKER)
    wait_for_lines(jobs, job, "training", "worker")

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).end == "stopped"  # not killed after the grace period
    assert "saved" in jobs.output(job)
    assert "published" not in jobs.output(job)


@pytest.mark.parametrize(("trap", "saves"), [("trap true USR1", True), ("true", False)])
def test_status_says_whether_the_job_can_save_on_request(jobs, trap, saves):
    job = jobs.bash(f"{trap}; echo training; sleep 600 & wait", checkpoint={"class": "app"})
    wait_for_lines(jobs, job, "training")

    jobs.adapter.saved_at_unix_seconds(job)

    assert jobs.look(job).saves_on_request is saves

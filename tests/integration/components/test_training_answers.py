"""When a job is asked to save and stop, the agent waits until every training process of it has
saved.

That holds with and without cgroups.
"""

import json
import os
import sys
from pathlib import Path

import pytest

from cluster.base.structs import replace
from esnode.jobs.hook.esnode_hook.formats import RESUME_SCHEMA, STATE_FOLDER
from esnode.jobs.hook.status import read_reports
from esnode.jobs.model.records import Result
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench

LOOP = """
import itertools, os, sys, time, esnode_hook

name = sys.argv[1]

def report(text):
    # One write, so that the other process cannot split the line.
    os.write(1, f"{name} {text}\\n".encode())

def save():
    if os.path.exists(f"{name}.full"):
        raise OSError(28, "No space left on device")
    report("saved")

for step in itertools.count():
    esnode_hook.checkpoint_if_requested(step, save)
    report("trains")
    while os.path.exists(f"{name}.slow"):
        report("is slow")
        time.sleep(0.05)
    time.sleep(0.02)
"""
PAIR = '"$0" -c "$1" quick & "$0" -c "$1" other & wait'


@pytest.fixture(params=["any", "none"], ids=["cgroups", "no-cgroups"])
def jobs(request, tmp_path):
    with bench(tmp_path / "jobs", request.param) as jobs:
        yield jobs


@pytest.fixture
def pair(jobs):
    fields = {"checkpoint": {"class": "app"}, "instrument": True}
    job = jobs.start("bash", "-c", PAIR, sys.executable, LOOP, **fields)
    for name in ("quick", "other"):
        jobs.wait_for_output(job, f"{name} trains")
    return job


def test_stop_waits_for_the_slowest_training(jobs, pair):
    jobs.path(pair, "work/other.slow").touch()
    jobs.wait_for_output(pair, "other is slow")

    jobs.adapter.checkpoint(pair)

    jobs.wait_for_output(pair, "quick saved")
    assert not jobs.adapter.is_saved(pair)
    jobs.path(pair, "work/other.slow").unlink()
    wait_until(lambda: jobs.adapter.is_saved(pair), seconds=60, why="both saves")
    jobs.adapter.stop(pair)
    outcome = jobs.wait_for_end(pair).checkpoint
    assert "other saved" in jobs.output(pair)
    assert (outcome.caused_exit, outcome.is_saved) == (True, True)


def test_hook_folder_stays_in_place_until_the_last_training_has_left(jobs):
    # A framework's training records its next batch between its answer and its exit.
    lingering = LOOP.replace(
        "for step in",
        """
def linger():
    while name == "other" and not os.path.exists("leave"):
        time.sleep(0.02)

import esnode_hook.plain_loop
esnode_hook.plain_loop._attach().responder.before_exit = linger
for step in""",
    )
    fields = {"checkpoint": {"class": "app", "path": "out"}, "instrument": True}
    job = jobs.start("bash", "-c", PAIR, sys.executable, lingering, **fields)
    for name in ("quick", "other"):
        jobs.wait_for_output(job, f"{name} trains")

    def alive_count():
        return sum(one.is_alive for one in read_reports(jobs.path(job, "hook-reports")).values())

    jobs.adapter.checkpoint(job)

    wait_until(lambda: alive_count() == 1, seconds=60, why="the exit of the quick one")
    assert not jobs.path(job, f"work/out/{STATE_FOLDER}").exists()
    jobs.path(job, "work/leave").touch()
    wait_until(lambda: alive_count() == 0, seconds=60, why="the exit of the other")
    assert jobs.path(job, f"work/out/{STATE_FOLDER}").exists()


def test_training_that_is_killed_before_it_answers_is_a_loss(jobs, pair):
    jobs.path(pair, "work/other.slow").touch()
    jobs.wait_for_output(pair, "other is slow")
    jobs.adapter.checkpoint(pair)
    jobs.wait_for_output(pair, "quick saved")

    jobs.adapter.stop(pair)

    end = jobs.wait_for_end(pair)
    assert not end.checkpoint.is_saved
    assert (end.training.is_training, end.training.saved_step) == (True, None)


def test_one_failed_save_keeps_all_trainings_running_and_can_be_retried(jobs, pair):
    jobs.path(pair, "work/other.full").touch()

    jobs.adapter.checkpoint(pair)

    def has_failed():
        assert not jobs.adapter.is_saved(pair)
        return "No space left on device" in jobs.look(pair).save_failure

    wait_until(has_failed, seconds=60, why="the failure")
    before = jobs.output(pair).count("quick trains")
    wait_until(lambda: jobs.output(pair).count("quick trains") > before, seconds=60, why="a step")
    jobs.path(pair, "work/other.full").unlink()
    jobs.adapter.checkpoint(pair)
    wait_until(lambda: jobs.adapter.is_saved(pair), seconds=60, why="the second request")
    jobs.adapter.stop(pair)
    assert jobs.wait_for_end(pair).checkpoint.is_saved


def test_all_processes_of_a_job_are_listed(jobs, pair):
    commands = [Path(f"/proc/{pid}/cmdline").read_bytes() for pid in jobs.look(pair).pids]

    names = [command.split(b"\0")[-2] for command in commands]
    assert {b"quick", b"other"} <= set(names)
    assert os.getpid() not in jobs.look(pair).pids


@pytest.mark.parametrize("result", [Result.SUCCEEDED, Result.FAILED])
def test_only_success_removes_the_hook_s_files(jobs, result):
    program = "import esnode_hook; esnode_hook.checkpoint_if_requested(0, print)"
    job = jobs.start(sys.executable, "-c", program, checkpoint={"class": "app"}, instrument=True)
    jobs.wait_for_end(job)

    jobs.adapter.clean(replace(job, result=result))

    assert jobs.path(job, f"work/{STATE_FOLDER}").exists() == (result is Result.FAILED)


def test_default_of_the_job_s_shell_command_decides_the_hash_seed(jobs):
    line = "export PYTHONHASHSEED=${PYTHONHASHSEED:-42}; echo seed $PYTHONHASHSEED is used"

    job = jobs.start("sh", "-c", line, checkpoint={"class": "app"}, instrument=True)

    jobs.wait_for_output(job, "seed 42 is used")


def test_success_keeps_the_checkpoint_of_a_training_that_was_not_seen_to_end(jobs):
    record = {"schema": RESUME_SCHEMA, "checkpoints": [{"step": 14}], "is_finished": False}
    call = f"{STATE_FOLDER}/$ESNODE_JOB_ID/call"
    script = f"mkdir -p {call}; echo '{json.dumps(record)}' >{call}/resume.json; false | tee log"
    job = jobs.bash(script, checkpoint={"class": "app"}, instrument=True)
    status = jobs.wait_for_end(job)

    jobs.adapter.clean(replace(job, result=Result.SUCCEEDED))

    assert (status.exit_code, status.has_unfinished_training) == (0, True)
    assert jobs.path(job, f"work/{STATE_FOLDER}/{job.id}/call/resume.json").exists()

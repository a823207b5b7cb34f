"""A job whose training was killed fails, although its script has exited with 0."""

import os
import subprocess
import sys

import pytest

from esnode.jobs.hook.installation import install
from esnode.jobs.model.outcome import KILLED_TRAINING, attempt_end_record
from esnode.jobs.model.records import Result
from esnode.jobs.process.runner import end_of
from tests.support.harness.jobs.job_processes import bench

TRAINING = """
import multiprocessing, os, signal, sys, time, esnode_hook

def train(end):
    for step in range(3):
        esnode_hook.checkpoint_if_requested(step, lambda: None)
    if end == "kill" or (end == "kill-once" and not os.path.exists("killed")):
        open("killed", "w").close()
        os.kill(os.getpid(), signal.SIGKILL)
    if end == "terminate":
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(60)
    if end == "raise":
        raise ValueError
    if end == "exit":
        sys.exit(0)
    if end == "exit-directly":
        os._exit(0)
    if end == "exec":
        os.execvp("true", ["true"])
    if end == "kill-after-failed-exec":
        try:
            os.execv("/nonexistent", ["nonexistent"])
        except OSError:
            os.kill(os.getpid(), signal.SIGKILL)
    print("training", flush=True)
    while end == "wait" and not os.path.exists("finish"):
        esnode_hook.checkpoint_if_requested(3, lambda: None)
        time.sleep(0.02)

context = multiprocessing.get_context("fork")
if sys.argv[1] == "pool":
    with context.Pool(1) as pool:
        pool.apply(train, ("return",))
elif sys.argv[1] == "child":
    context.Process(target=train, args=(sys.argv[2],)).start()
else:
    train(os.environ.get("END", sys.argv[1]))
"""
KILLED = [
    '"$@" kill | tee log',
    '"$@" terminate || true',
    '"$@" child kill',
    '"$@" kill-after-failed-exec || true',
    '"$@" kill; "$@" return',
    'for end in kill return; do END=$end "$@" any; done',
]
NOT_KILLED = [
    '"$@" return | tee log',
    '"$@" raise | tee log',
    '"$@" exit',
    '"$@" exec',
    '"$@" exit-directly',
    '"$@" pool',
    '"$@" child return',
    'until "$@" kill-once; do :; done',
]


@pytest.fixture
def jobs(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        yield jobs


def command(script):
    return "bash", "-c", script, "-", sys.executable, "-c", TRAINING


def start(jobs, script, **fields):
    return jobs.start(*command(script), checkpoint={"class": "app"}, instrument=True, **fields)


def end_record(jobs, job):
    return attempt_end_record(job, end_of(jobs.wait_for_end(job), job), now_unix_seconds=1.0)


@pytest.mark.parametrize("script", KILLED)
def test_job_fails_if_a_training_was_killed(jobs, script):
    record = end_record(jobs, start(jobs, script))

    assert (record.result, record.exit_code) == (Result.FAILED, 0)
    assert KILLED_TRAINING in record.reason


@pytest.mark.parametrize("script", NOT_KILLED)
def test_job_succeeds_if_each_training_was_left_or_repeated(jobs, script):
    assert end_record(jobs, start(jobs, script)).result is Result.SUCCEEDED


def test_restart_of_the_command_makes_up_for_a_killed_training(jobs):
    script = 'if [ -e killed ]; then "$@" return; else "$@" kill; fi'

    job = start(jobs, script, restart={"policy": "on-failure"})

    assert end_record(jobs, job).result is Result.SUCCEEDED


def test_later_save_does_not_hide_a_killed_training(jobs):
    job = start(jobs, '"$@" kill; "$@" wait')
    jobs.wait_for_output(job, "training")
    jobs.adapter.checkpoint(job, keep_running=True)
    jobs.wait_for_output(job, "saved at step")

    jobs.path(job, "work/finish").touch()

    assert end_record(jobs, job).result is Result.FAILED


def test_attempt_with_the_hook_of_0_13_keeps_its_result(jobs):
    older = """sed -i 's/"is_in_call": true, //; s/, "is_in_call": true//'"""
    job = start(jobs, f'"$@" kill; {older} "$ESNODE_JOB_HOOK_REPORTS"/*')

    assert end_record(jobs, job).result is Result.SUCCEEDED


@pytest.mark.parametrize("script", [*KILLED, *NOT_KILLED])
def test_esnode_instrument_fails_if_a_training_was_killed(tmp_path, script):
    install(tmp_path / "hook")
    launcher = [sys.executable, "-S", "hook", "--checkpoint=out", "--job-id=run1", "--"]

    done = subprocess.run(
        [*launcher, *command(script)],
        cwd=tmp_path,
        env={"PATH": os.defpath},
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == int(script in KILLED), done.stderr
    assert ("a training was killed" in done.stderr) == (script in KILLED)

"""After a save for a stop, the shell script around a training runs no further command."""

import os
import shlex
import signal
import subprocess
import sys

import psutil
import pytest

from esnode.jobs.hook import install
from esnode.jobs.process.local import LocalProcesses
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.third_party.peer_processes import find_program

TRAINING = """
import itertools, os, pathlib, signal, sys, time

def save(*_):
    print("saving")
    while os.path.exists("slow"):
        time.sleep(0.02)
    if os.path.exists("full"):
        raise OSError("disk full")
    os.system("mkdir -p out && echo weights >out/last.pt")
    print("saved")

def save_and_exit(*_):
    save()
    sys.exit(0)

def save_and_continue(*_):
    save()
    pathlib.Path("checkpoint_ready").touch()

if sys.argv[1] != "hook":
    signal.signal(signal.SIGUSR1, save_and_exit if sys.argv[1] == "signal" else save_and_continue)
for step in itertools.takewhile(lambda _: not os.path.exists("finish"), itertools.count()):
    if sys.argv[1] == "hook":
        sys.modules["esnode_hook"].checkpoint_if_requested(step, save)
    if step == 1:
        print("training")
    time.sleep(0.02)
"""
NEXT = "echo published; rm -r out"
WRAPPERS = {
    "next line": f'"$@"; {NEXT}',
    "log filter": f'"$@" | tee log; {NEXT}',
    "shell as a log filter": f'"$@" | while read -r line; do echo "$line"; done; {NEXT}',
    "nested": f'sh -c \'"$@"; {NEXT}\' - "$@"; {NEXT}',
    "background": f'"$@" & wait; {NEXT}',
    "launcher": f'timeout 600 "$@"; {NEXT}',
    "xargs": f'echo 1 | xargs "$@"; {NEXT}',
}


@pytest.fixture
def jobs(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        yield jobs


def start(jobs, wrapper, style, **checkpoint):
    command = ("bash", "-c", wrapper, "-", sys.executable, "-c", TRAINING, style)
    job = jobs.start(
        *command, checkpoint={"class": "app", **checkpoint}, instrument=style == "hook"
    )
    jobs.wait_for_output(job, "training")
    return job


def save(jobs, job):
    jobs.adapter.checkpoint(job)
    wait_until(lambda: jobs.adapter.is_saved(job), seconds=60, why="the save")


def is_suspended(pid):
    return psutil.Process(pid).status() == psutil.STATUS_STOPPED


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("name", WRAPPERS)
def test_no_command_follows_a_save_for_a_stop(jobs, name, style):
    job = start(jobs, WRAPPERS[name], style)
    save(jobs, job)
    jobs.wait_for_output(job, "saved")
    assert is_suspended(jobs.main_pid(job))

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/out/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("trap", ["trap 'cp -r out copy' EXIT", "trap 'cp -r out copy; exit' TERM"])
def test_trap_runs_after_the_save(jobs, trap, style):
    job = start(jobs, f'{trap}; "$@"; {NEXT}', style)
    save(jobs, job)

    jobs.adapter.stop(job)

    jobs.wait_for_end(job)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/copy/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("style", ["hook", "signal"])
@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize("comment", ["", "#SBATCH --signal=SIGUSR1@90"])
def test_exit_trap_sees_143_if_the_stop_signal_is_trapped(jobs, tmp_path, comment, shell, style):
    training, script = tmp_path / "train.py", tmp_path / "run.sh"
    training.write_text(TRAINING)
    script.write_text(
        f"{comment}\ntrap 'exit 143' TERM; trap 'echo $? >code; cp -r out copy' EXIT\n"
        f"{shlex.join([sys.executable, str(training), style])}; {NEXT}\n"
    )
    job = start(jobs, f"exec {shell} {shlex.quote(str(script))}", style)
    save(jobs, job)

    jobs.adapter.stop(job)

    jobs.wait_for_end(job)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/code").read_text() == "143\n"
    assert jobs.path(job, "work/copy/last.pt").read_text() == "weights\n"


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_xargs_starts_no_further_run_after_a_save_for_a_stop(jobs, style):
    job = start(jobs, 'exec xargs -n 1 "$@" <<< "first second"', style)
    save(jobs, job)
    jobs.wait_for_output(job, "saved")
    assert is_suspended(jobs.main_pid(job))

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert jobs.output(job).splitlines().count("training") == 1


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_make_runs_no_further_line_after_a_save_for_a_stop(jobs, style):
    recipe = f"all:\n\t@$(PYTHON) train.py {style}\n\t@{NEXT}\n"
    files = f'printf %s "$3" >train.py; printf %s {shlex.quote(recipe)} >Makefile'
    job = start(jobs, f'{files}; exec {find_program("make")} PYTHON="$1"', style)
    save(jobs, job)
    jobs.wait_for_output(job, "saved")
    assert is_suspended(jobs.main_pid(job))

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert "published" not in jobs.output(job)
    assert jobs.path(job, "work/out/last.pt").exists()


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_training_saves_in_a_script_that_an_interactive_bash_has_started(jobs, style):
    inner = shlex.quote(f'sh -c \'"$@"; {NEXT}\' - "$@"; exit')
    job = start(jobs, f'exec bash --norc -i -c {inner} - "$@"', style)
    jobs.path(job, "work/slow").touch()
    jobs.adapter.checkpoint(job)
    jobs.wait_for_output(job, "saving")
    # A process shows as stopped only once the kernel has scheduled it after the signal.
    wait_until(lambda: is_suspended(jobs.main_pid(job)), seconds=60, why="the suspended shell")
    jobs.path(job, "work/slow").unlink()
    wait_until(lambda: jobs.adapter.is_saved(job), seconds=60, why="the save")

    jobs.adapter.stop(job)

    status = jobs.wait_for_end(job)
    assert (status.end, status.checkpoint.is_saved) == ("stopped", True)
    assert jobs.path(job, "work/out/last.pt").read_text() == "weights\n"


def test_crash_during_the_save_is_reported_although_the_shell_hides_it(jobs):
    job = start(jobs, f'trap "touch half.pt" EXIT; "$@"; {NEXT}', "signal")
    jobs.path(job, "work/full").touch()
    save(jobs, job)

    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job).checkpoint.is_incomplete


@pytest.mark.parametrize(
    ("style", "obstacle"), [("hook", "full"), ("hook", "slow"), ("continue", "none")]
)
def test_script_runs_to_its_end_after_an_abandoned_stop(jobs, style, obstacle):
    job = start(jobs, '"$@"; echo "published after code $?"', style, timeout="1s")
    jobs.path(job, f"work/{obstacle}").touch()
    jobs.adapter.checkpoint(job)
    jobs.wait_for_output(job, "saving")

    def is_released():
        jobs.adapter.abandon_stop(job)
        return not jobs.look(job).holds_shells

    wait_until(is_released, seconds=60, why="the release of the shell")
    jobs.path(job, f"work/{obstacle}").unlink()
    jobs.path(job, "work/finish").touch()

    assert jobs.wait_for_end(job).end == "exited"
    assert "published after code 0" in jobs.output(job)


@pytest.mark.parametrize("style", ["hook", "signal"])
def test_restarted_agent_stops_the_shell_of_a_training_that_has_exited(jobs, style):
    job = start(jobs, WRAPPERS["next line"], style)
    jobs.path(job, "work/slow").touch()
    jobs.adapter.checkpoint(job)
    jobs.wait_for_output(job, "saving")
    jobs.adapter = LocalProcesses(jobs.folder, jobs.groups)
    jobs.adapter.abandon_stop(job)
    assert is_suspended(jobs.main_pid(job))
    jobs.path(job, "work/slow").unlink()

    def has_ended():
        jobs.adapter.abandon_stop(job)
        return jobs.look(job).is_ended

    wait_until(has_ended, seconds=60, why="the end")
    assert jobs.look(job).checkpoint.caused_exit
    assert "published" not in jobs.output(job)


def test_esnode_instrument_holds_a_shell_that_the_scheduler_does_not_signal(tmp_path):
    install(tmp_path / "hook")
    wrapper = f"trap 'echo trap' EXIT; \"$@\"; {NEXT}"
    launcher = [sys.executable, "-S", "hook", "--checkpoint=out", "--job-id=run1", "--"]
    command = [*launcher, "bash", "-c", wrapper, "-", sys.executable, "-uc", TRAINING, "hook"]

    with subprocess.Popen(
        command, cwd=tmp_path, env={"PATH": os.defpath}, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout.readline() == "training\n"
        process.send_signal(signal.SIGTERM)
        printed = process.stdout.read()

    assert (process.returncode, printed) == (143, "saving\nsaved\ntrap\n")

"""A small training inside a shell script. Files in its directory steer its save.

Its *style* is how it saves: through the `hook`, on a `signal` with an exit, or on a signal after
which it is to `continue`. A `terminate` training saves and exits on SIGTERM only. A `periodic`
training answers no request.
"""

import contextlib
import os
import subprocess
import sys

import psutil

from esnode.jobs.hook.installation import install
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench

TRAINING = """
import itertools, os, pathlib, signal, sys, time

def save(*_):
    print("saving")
    while os.path.exists("slow"):
        time.sleep(0.02)
    if os.path.exists("hungry"):
        sys.stdin.read(400)
    if os.path.exists("talkative"):
        print("a line of the save's progress\\n" * 10_000)
    if os.path.exists("full"):
        raise OSError("disk full")
    os.system("mkdir -p out && echo weights >out/last.pt")
    print("saved")

def save_and_exit(number, _):
    signal.signal(number, lambda *_: os._exit(1))  # a second signal means "now"
    save()
    sys.exit(int(os.environ.get("CODE_AFTER_SAVE", 0)))

def save_and_continue(*_):
    save()
    pathlib.Path("checkpoint_ready").touch()

if sys.argv[1] in ("signal", "continue"):
    signal.signal(signal.SIGUSR1, save_and_exit if sys.argv[1] == "signal" else save_and_continue)
if sys.argv[1] == "terminate":
    signal.signal(signal.SIGTERM, save_and_exit)
for step in itertools.takewhile(lambda _: not os.path.exists("finish"), itertools.count()):
    if sys.argv[1] == "hook":
        sys.modules["esnode_hook"].checkpoint_if_requested(step, save)
    if step == 10:  # by now, no process of the script looks like a command of a trap
        print("training")
    time.sleep(0.02)
"""
NEXT = "echo published; rm -r out"
POD = {"KUBERNETES_SERVICE_HOST": "127.0.0.1"}
DEFAULT_SLURM = "ProctrackType = proctrack/cgroup"
SLURM_SIGNALS_ALL = "ProctrackType = proctrack/linuxproc"


def start(jobs, wrapper, style, checkpoint=(), **fields):
    command = ("bash", "-c", wrapper, "-", sys.executable, "-c", TRAINING, style)
    job = jobs.start(
        *command,
        checkpoint={"class": "app", **dict(checkpoint)},
        instrument=style == "hook",
        **fields,
    )
    jobs.wait_for_output(job, "training")
    return job


def save(jobs, job):
    jobs.adapter.checkpoint(job)
    wait_until(lambda: jobs.adapter.is_saved(job), seconds=60, why="the save")


def is_suspended(pid):
    return psutil.Process(pid).status() == psutil.STATUS_STOPPED


def is_held(pid, style):
    """Return whether a script cannot continue after a save, until it gets its stop signal."""
    if style != "hook":
        return is_suspended(pid)
    names = [process.name() for process in psutil.Process(pid).children(recursive=True)]
    return "esnode-saved" in names and not is_suspended(pid)


def slurm_variables(folder, config, cgroup_conf=None):
    """Return the variables of a Slurm job whose `scontrol` prints this configuration, or fails."""
    slurm_conf = folder / "slurm" / "slurm.conf"
    slurm_conf.parent.mkdir()
    slurm_conf.touch()
    if cgroup_conf is not None:
        slurm_conf.with_name("cgroup.conf").write_text(cgroup_conf)
    scontrol = folder / "programs" / "scontrol"
    scontrol.parent.mkdir()
    answer = "exit 1" if config is None else f"echo '{config}'"
    scontrol.write_text(f"#!/bin/sh\ntouch {folder}/asked; {answer}\n")
    scontrol.chmod(0o755)
    path = f"{scontrol.parent}:{os.defpath}"
    return {"SLURM_JOB_ID": "7", "SLURM_CONF": str(slurm_conf), "PATH": path}


@contextlib.contextmanager
def under_esnode_instrument(folder, wrapper, style="hook", **variables):
    """Start the wrapper as another scheduler would; yield the process once it trains."""
    install(folder / "hook")
    launcher = [sys.executable, "-S", "hook", "--checkpoint=out", "--job-id=run1", "--"]
    command = [*launcher, "bash", "-c", wrapper, "-", sys.executable, "-uc", TRAINING, style]
    environment = {"PATH": os.defpath, **variables}
    with subprocess.Popen(
        command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            assert process.stdout.readline() == "training\n"
            yield process
        finally:
            with contextlib.suppress(psutil.Error):
                for child in psutil.Process(process.pid).children(recursive=True):
                    child.kill()


def _stop_in_job(folder, command):
    with bench(folder / "jobs") as jobs:
        job = jobs.bash(command, workdir=str(folder), stop={"grace": "280s"})
        jobs.wait_for_output(job, "training")
        jobs.adapter.stop(job)
        jobs.wait_for_end(job, seconds=100)


def _stop_under_scheduler(folder, command, variables):
    with under_esnode_instrument(folder, command, **variables) as process:
        process.terminate()
        process.communicate(timeout=100)


STOPPERS = {
    "job": _stop_in_job,
    "pod": lambda folder, command: _stop_under_scheduler(folder, command, POD),
    "slurm": lambda folder, command: _stop_under_scheduler(
        folder, command, slurm_variables(folder, DEFAULT_SLURM)
    ),
}
"""Functions that run a shell's command in a folder, and stop it once it has printed `training`."""

"""A real Slurm stops wrapper scripts under `esnode instrument`, with both of its ways to signal.

`proctrack/cgroup` signals only a task's first process, and `proctrack/linuxproc` every process.
"""

import os
import shlex
import sys

import pytest

from esnode.jobs.hook.installation import install
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.wrapped_training import NEXT, TRAINING
from tests.support.harness.third_party.slurm import slurm_cluster

pytestmark = [pytest.mark.peers, pytest.mark.slow]

TRAIN = f"{sys.executable} -u train.py $STYLE"
COPY_OUT = "trap 'echo $? >code; sleep 0.5; cp -r out copy' EXIT"
SCRIPTS = {
    "next line": f"{TRAIN}\n{NEXT}",
    "log filter": f"{TRAIN} 2>&1 | tee log\n{NEXT}",
    "background": f"{TRAIN} & wait\n{NEXT}",
    "exit trap": f"# To end this script: kill $$\n{COPY_OUT}\n{TRAIN}\n{NEXT}",
    "python launcher": f"exec {sys.executable} launcher.py {TRAIN}",
    "os.system": f"exec {sys.executable} system.py {TRAIN}",
}
LAUNCHER = "import subprocess, sys; subprocess.run(sys.argv[1:]); print('published')"
SYSTEM = "import os, sys; os.system(' '.join(sys.argv[1:])); print('published')"
CANCEL = ("scancel",)
WARN = ("scancel", "--signal=USR1")
STOPS = [("hook", CANCEL), ("hook", WARN), ("terminate", CANCEL), ("signal", WARN)]


@pytest.fixture(scope="module", params=["cgroup", "linuxproc"])
def proctrack(request):
    return request.param


@pytest.fixture(scope="module")
def slurm(proctrack):
    with slurm_cluster("KillWait=120", nodes=[f"n{os.getpid()}"], proctrack=proctrack) as cluster:
        yield cluster


def stopped(slurm, folder, command, stop_command, style=""):
    """Run the command as a job's step, stop it once it trains, and return its output."""
    output = folder / "output"
    options = (f"--chdir={folder}", f"--export=ALL,HOME={folder},STYLE={style}")
    job = slurm.submit(*options, script=f"srun -u --output={output} {shlex.join(command)}")
    wait_until(lambda: output.exists() and "training" in output.read_text(), seconds=60, why=job)
    slurm.run(*stop_command, job)
    wait_until(lambda: not slurm.run("squeue", "-h"), seconds=100, why="the job's end")
    return output.read_text()


def test_only_linuxproc_signals_the_children_of_a_task(slurm, proctrack, tmp_path):
    child = "trap 'echo signalled' USR1; echo training; until [ -e over ]; do sleep 0.1; done"
    task = f"trap 'sleep 1; touch over' USR1; bash -c {shlex.quote(child)} & wait; wait"

    output = stopped(slurm, tmp_path, ["bash", "-c", task], WARN)

    assert ("signalled" in output) == (proctrack == "linuxproc")


def test_job_finds_out_how_slurm_signals(slurm, proctrack, tmp_path):
    """Debian's Slurm may be too old for the option, so its daemons never see it."""
    install(tmp_path)
    program = "from esnode_hook.slurm_signals import *; print(may_signal_every_process())"
    question = ("srun", f"--chdir={tmp_path}", sys.executable, "-c", program)
    assert slurm.run(*question) == str(proctrack == "linuxproc")

    (tmp_path / "cgroup.conf").write_text("SignalChildrenProcesses=yes\n")
    (tmp_path / "slurm.conf").write_text(slurm.config.read_text())
    with_option = ("env", f"SLURM_CONF={tmp_path}/slurm.conf")
    assert slurm.run(*question[:2], *with_option, *question[2:]) == "True"


@pytest.mark.parametrize(("style", "stop_command"), STOPS, ids=str)
@pytest.mark.parametrize("name", SCRIPTS)
def test_training_saves_and_its_script_runs_no_further_command(
    slurm, tmp_path, name, style, stop_command
):
    install(tmp_path / "hook")
    files = {
        "train.py": TRAINING,
        "run.sh": SCRIPTS[name],
        "launcher.py": LAUNCHER,
        "system.py": SYSTEM,
    }
    for file, text in files.items():
        (tmp_path / file).write_text(text)
    command = [sys.executable, "-S", "hook", "--checkpoint=out", "--", "bash", "run.sh"]

    output = stopped(slurm, tmp_path, command, stop_command, style)

    assert (tmp_path / "out/last.pt").exists(), output
    assert "published" not in output
    if name == "exit trap":
        assert (tmp_path / "code").read_text() in ("143\n", "138\n")
        assert (tmp_path / "copy/last.pt").exists()

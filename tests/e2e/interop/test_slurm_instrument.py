"""A job under `esnode instrument` resumes after a requeue on a real Slurm. No agent runs."""

import re
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from esnode.jobs.hook.esnode_hook.formats import STATE_FOLDER
from esnode.jobs.hook.status import read_status
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.third_party.slurm import SEARCH_PATH, slurm_cluster
from tests.support.harness.training.hooked_jobs import TIMEOUT_SECONDS, Attempt
from tests.support.harness.training.training_programs import (
    HOST_RANK,
    LIGHTNING,
    LOOP_COUNTER,
    PROGRAMS,
    TRAINER,
    training_environment,
)
from tests.support.harness.views.manual import bash_blocks

pytestmark = pytest.mark.peers
slow = pytest.mark.slow

MANUAL_COMMAND = "torchrun --standalone --nproc-per-node 2 train.py"
COUNTER = shlex.join([sys.executable, str(LOOP_COUNTER)])
EXIT_CODES = {"COMPLETED": 0, "FAILED": 1}


@pytest.fixture(scope="module")
def slurm():
    # MinJobAge=0 keeps an ended job's state while a test waits for another job.
    with slurm_cluster(f"KillWait={TIMEOUT_SECONDS}", "MinJobAge=0") as cluster:
        yield cluster


@pytest.fixture
def folder():
    """Yield a short temporary directory, because DataLoader workers bind sockets in TMPDIR."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        yield Path(name)


def folder_with_only_esnode(parent):
    """Return a folder for the start of PATH.

    It hides any other installation of esnode, but not the `python` of the training environment.
    """
    folder = parent / "bin"
    folder.mkdir()
    (folder / "esnode").symlink_to(Path(sys.executable).with_name("esnode"))
    return folder


class BatchJob:
    """Runs the manual's batch script with another command, which pauses after each of `steps`."""

    def __init__(self, slurm, folder, command, *options, variables=None, steps=(5,)):
        self._slurm = slurm
        self._folder = folder
        self.log = Attempt(folder / "log", tuple(f"step {step}" for step in steps))
        (script,) = (text for text in bash_blocks("jobs/slurm.md") if MANUAL_COMMAND in text)
        variables = {"PATH": SEARCH_PATH, **(variables or {}), **self.log.variables}
        variables["PATH"] = f"{folder_with_only_esnode(folder)}:{variables['PATH']}"
        variables |= {"HOME": folder, "TMPDIR": folder, "PYTHONPATH": PROGRAMS}
        exports = ",".join(f"{name}={value}" for name, value in variables.items())
        self.id = slurm.submit(
            f"--chdir={folder}",
            f"--output={self.log.output_file}",
            f"--export=ALL,{exports}",
            *options,
            script=script.replace(MANUAL_COMMAND, command),
        )
        # A wait for a line then fails as soon as the job has ended, and shows the job's output.
        self.log.poll = lambda: EXIT_CODES.get(slurm.job(self.id, "State"))

    def stop_with(self, *command):
        self.log.wait_for("step 5")
        self._slurm.run(*command, self.id)
        self.wait_for_request()
        self.log.release("step 5")

    def wait_for_request(self):
        self._wait(lambda: list(self._folder.glob("esnode-instrument-*/saving")), "the request")

    def set_time_limit(self, minutes):
        self._slurm.run("scontrol", "update", f"JobId={self.id}", f"TimeLimit={minutes}")

    def wait_for(self, state):
        ends = (state, *EXIT_CODES)
        self._wait(lambda: self._slurm.job(self.id, "State") in ends, state)
        assert self._slurm.job(self.id, "State") == state, self.log.output

    def status(self):
        return read_status(self._folder / "out", f"slurm-test-{self.id}")

    def has_hook_files(self):
        return any(self._folder.rglob(f"*{STATE_FOLDER}"))

    def _wait(self, condition, why):
        wait_until(condition, seconds=TIMEOUT_SECONDS, why=why)


def assert_resumes(job, *stop_command, steps_count=20):
    job.stop_with(*stop_command)
    job.wait_for("COMPLETED")

    assert job.log.steps == list(range(1, steps_count + 1)), job.log.output
    (resumed_step,) = re.findall(r"esnode: resumed at step (\d+)", job.log.output)
    assert 5 <= int(resumed_step) < steps_count
    assert not job.has_hook_files()


@pytest.mark.parametrize(
    "stop_command",
    [("scontrol", "requeue"), pytest.param(("scancel", "--signal=USR1"), marks=slow)],
    ids=["requeue", "warning-signal"],
)
def test_requeued_job_repeats_no_step(slurm, folder, stop_command):
    assert_resumes(BatchJob(slurm, folder, COUNTER), *stop_command)


def test_job_that_saves_nothing_runs_on_after_the_warning_and_is_not_requeued(slurm, folder):
    program = LOOP_COUNTER.read_text().replace("esnode_hook", "no_hook")
    (folder / "train.py").write_text(program)
    job = BatchJob(slurm, folder, f"{sys.executable} train.py")
    job.log.wait_for("step 5")

    slurm.run("scancel", "--signal=USR1", job.id)
    job.log.wait_for("it may run until its time limit")
    job.log.release("step 5")

    job.wait_for("COMPLETED")
    assert job.log.steps == list(range(1, 21))


@slow
def test_only_a_job_that_resumes_outlasts_its_time_limit(slurm, folder):
    """A Slurm job is requeued at its time limit only if it can resume from a checkpoint.

    The test shortens the time limit instead of waiting for it, so the result does not depend on
    timing.
    """
    far_minutes, warning_minutes = 600, 60
    options = (f"--time={far_minutes}", f"--signal=USR1@{60 * warning_minutes}")
    steps = (5, 10, 15)
    jobs = {}
    for module in ("esnode_hook", "no_hook"):
        (folder / module).mkdir()
        program = LOOP_COUNTER.read_text().replace("esnode_hook", module)
        (folder / module / "train.py").write_text(program)
        command = f"{sys.executable} train.py"
        jobs[module] = BatchJob(slurm, folder / module, command, *options, steps=steps)

    jobs["no_hook"].log.wait_for("step 5")
    jobs["no_hook"].set_time_limit(1)
    resuming = jobs["esnode_hook"]
    for step in steps:
        resuming.log.wait_for(f"step {step}")
        resuming.set_time_limit(warning_minutes)
        resuming.wait_for_request()
        resuming.set_time_limit(far_minutes)  # for the next attempt
        resuming.log.release(f"step {step}")

    jobs["no_hook"].wait_for("TIMEOUT")
    jobs["esnode_hook"].wait_for("COMPLETED")

    assert jobs["no_hook"].log.steps == [1, 2, 3, 4, 5]
    assert jobs["esnode_hook"].log.steps == list(range(1, 21))
    assert re.findall(r"resumed at step (\d+)", jobs["esnode_hook"].log.output) == ["5", "10", "15"]


def test_cancelled_job_saves_and_stays_cancelled(slurm, folder):
    job = BatchJob(slurm, folder, COUNTER)

    job.stop_with("scancel")
    job.wait_for("CANCELLED")
    slurm.wait_idle()

    assert slurm.job(job.id, "State") == "CANCELLED"
    assert (job.status().attempt, job.status().saved_step) == (1, 5)


@slow
def test_requeued_trainer_under_torchrun_repeats_no_step(slurm, folder):
    variables = training_environment().variables
    shutil.copy(TRAINER, folder / "train.py")

    job = BatchJob(slurm, folder, f"{MANUAL_COMMAND} --steps=32 --rows=256", variables=variables)

    assert_resumes(job, "scontrol", "requeue", steps_count=32)
    assert len(job.log.weights) == 1


@slow
@pytest.mark.parametrize(
    "stop_command", [("scontrol", "requeue"), ("scancel", "--signal=USR1")], ids=" ".join
)
def test_script_with_an_exit_trap_publishes_only_after_the_last_attempt(
    slurm, folder, stop_command
):
    shutil.copy(TRAINER, folder / "train.py")
    lines = [
        "trap 'echo $? >>codes' EXIT",
        "python train.py --steps=32 --rows=256",
        "echo published >>releases",
    ]
    (folder / "run.sh").write_text("\n".join(lines))

    job = BatchJob(slurm, folder, "bash run.sh", variables=training_environment().variables)

    assert_resumes(job, *stop_command, steps_count=32)
    assert (folder / "releases").read_text() == "published\n"
    assert (folder / "codes").read_text().split() in (["143", "0"], ["138", "0"])


@slow
def test_lightning_leaves_the_requeue_to_the_batch_script(slurm, folder):
    variables = training_environment().variables

    job = BatchJob(slurm, folder, shlex.join(["python", str(LIGHTNING)]), variables=variables)

    assert_resumes(job, "scancel", "--signal=USR1")
    assert "auto-requeue signal" not in job.log.output


@slow
def test_requeued_trainer_on_two_nodes_repeats_no_step(slurm, folder):
    variables = training_environment().variables
    words = ["python", HOST_RANK, "127.0.0.1", TRAINER, "--steps=32", "--rows=256", "--workers=0"]

    job = BatchJob(slurm, folder, shlex.join(map(str, words)), "--nodes=2", variables=variables)

    assert slurm.job(job.id, "NumNodes") == "2"
    assert_resumes(job, "scontrol", "requeue", steps_count=32)
    assert len(job.log.weights) == 1

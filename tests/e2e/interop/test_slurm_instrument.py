"""A job under `esnode instrument` resumes after a requeue on a real Slurm. No agent runs."""

import re
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from esnode._instrument import STATE_FOLDER, read_status
from tests.support.harness.agents import wait_until
from tests.support.harness.hooked_jobs import TIMEOUT_SECONDS, Attempt
from tests.support.harness.manual import bash_blocks
from tests.support.harness.slurm import SEARCH_PATH, slurm_cluster
from tests.support.harness.training_programs import (
    HOST_RANK,
    LIGHTNING,
    LOOP_COUNTER,
    PROGRAMS,
    TRAINER,
    training_environment,
)

pytestmark = pytest.mark.peers
slow = pytest.mark.slow

MANUAL_COMMAND = "torchrun --standalone --nproc-per-node 2 train.py"
COUNTER = shlex.join([sys.executable, str(LOOP_COUNTER)])


@pytest.fixture(scope="module")
def slurm():
    with slurm_cluster(f"KillWait={TIMEOUT_SECONDS}") as cluster:
        yield cluster


@pytest.fixture
def folder():
    """DataLoader workers bind sockets in TMPDIR, for which pytest's paths can be too long."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        yield Path(name)


class BatchJob:
    """The manual's batch script with another command. It waits after its fifth step."""

    def __init__(self, slurm, folder, command, *options, variables=None):
        self._slurm = slurm
        self._folder = folder
        self.log = Attempt(folder / "log", ("step 5",))
        (script,) = (text for text in bash_blocks("operating/slurm.md") if MANUAL_COMMAND in text)
        variables = {"PATH": SEARCH_PATH, **(variables or {}), **self.log.variables}
        variables["PATH"] += f":{Path(sys.executable).parent}"
        variables |= {"HOME": folder, "TMPDIR": folder, "PYTHONPATH": PROGRAMS}
        exports = ",".join(f"{name}={value}" for name, value in variables.items())
        self.id = slurm.submit(
            f"--chdir={folder}",
            f"--output={self.log.output_file}",
            f"--export=ALL,{exports}",
            *options,
            script=script.replace(MANUAL_COMMAND, command),
        )

    def stop_with(self, *command):
        self.log.wait_for("step 5")
        self._slurm.run(*command, self.id)
        self._wait(lambda: list(self._folder.glob("esnode-instrument-*/saving")), "the request")
        self.log.release("step 5")

    def wait_for(self, state):
        ends = (state, "FAILED", "COMPLETED")
        self._wait(lambda: self._slurm.job(self.id, "State") in ends, state)
        assert self._slurm.job(self.id, "State") == state, self.log.output

    def status(self):
        return read_status(self._folder / "out", f"slurm-test-{self.id}")

    def has_hook_files(self):
        return (self._folder / "out" / STATE_FOLDER).exists()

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

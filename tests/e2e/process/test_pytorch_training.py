"""The documented PyTorch example survives every interruption on a power-capped rack."""

import importlib.util
import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from esnode.cli.demo.budget_checker import BudgetChecker
from tests.support.harness.agent.agents import REPOSITORY, run_esnode, wait_until
from tests.support.harness.jobs.job_agents import end_all
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import boottime_seconds

PYTHON = os.environ.get("TORCH_PYTHON") or sys.executable
pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(
        not os.environ.get("TORCH_PYTHON") and importlib.util.find_spec("torch") is None,
        reason="needs PyTorch: pip install '.[torch]', or name its Python in TORCH_PYTHON",
    ),
]
ONE, TWO, THREE, FOUR = "gpu-01", "gpu-02", "gpu-03", "gpu-04"
PATH = f"{Path(PYTHON).parent}:{os.defpath}"
EXAMPLE = REPOSITORY / "docs/examples/train.py"


@pytest.fixture
def rack(tmp_path):
    shutil.copy(EXAMPLE, tmp_path)
    flags = ("--control-preemption=enforce", "--control-settle=1s", "--jobs-to-peers=false")
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, flags)
        stack.callback(end_all, rack.state_dir(FOUR))
        rack.form()
        yield rack


def submit(rack, node, *words):
    state = ("--state-dir", str(rack.state_dir(node)))
    done = run_esnode(rack.folder, *state, "job", "submit", "--json", "--gpus=2", *words, PATH=PATH)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["id"]


def wait_for_attempts(rack, job, count):
    def attempts():
        logs = rack.folder.glob(f"*/jobs/{job}/output.log")
        return sum(len(re.findall(r"starting at .*\nstep", log.read_text())) for log in logs)

    wait_until(lambda: attempts() >= count, seconds=180, why=f"attempt {count} trains")


def steps_of(log):
    return [int(step) for step in re.findall(r"^step (\d+)", log, re.MULTILINE)]


def uninterrupted_result(rack, steps):
    """Return the last line of a run without esnode, which has the digest of the weights."""
    (rack.folder / "reference").mkdir()
    output = subprocess.check_output(
        [PYTHON, EXAMPLE, f"--steps={steps}", "--delay=0"],
        cwd=rack.folder / "reference",
        env={"OMP_NUM_THREADS": "1", "CUDA_VISIBLE_DEVICES": ""},
        text=True,
    )
    return output.splitlines()[-1]


@pytest.mark.slow
def test_interrupted_training_ends_with_the_weights_of_an_uninterrupted_run(rack):
    rack.create_budget(shared_ratio=0.5)
    # The last attempt gets a finite number of steps, so the test holds at any machine speed.
    script = rack.folder / "run.sh"
    script.write_text("python train.py --steps $(cat steps)\nexit $?\n")
    (rack.folder / "steps").write_text("1000000")
    options = ("--name=train", "--preemptible", "--checkpoint=ckpt", "--env=OMP_NUM_THREADS=1")
    job = submit(rack, ONE, *options, "--", "bash", "run.sh")
    wait_for_attempts(rack, job, 1)

    rack.run("migrate", "train", "--to", TWO, on=THREE)
    wait_for_attempts(rack, job, 2)

    rack.start(FOUR)
    rack.run("cluster", "join", "--name", FOUR, "--token-file", "token", on=FOUR)
    wait_until(lambda: rack._members(ONE) == 4, seconds=60, why="it is a member")
    rack.run("power", "join", FOUR, "--slot", "u04", "--yes")
    nodes = (*rack.names, FOUR)
    wait_until(
        lambda: all(rack.grade(node) in ("A", "B") for node in nodes),
        seconds=90,
        why="four capped nodes",
    )
    joined_seconds = boottime_seconds()
    wait_until(
        lambda: "W short" in rack.run("job", "explain", "train", on=FOUR), seconds=90, why="capped"
    )
    assert "W short" in rack.run("why", "train", on=FOUR)

    submit(rack, TWO, "--name=urgent", "--priority=9", "--wait", "--", "true")
    wait_for_attempts(rack, job, 3)
    assert "preemption" in rack.run("why", "train", on=THREE)

    assert f"is stopped on {TWO}" in rack.run("job", "stop", "train", on=FOUR)
    total = steps_of(rack.run("job", "logs", "train"))[-1] + 20
    (rack.folder / "steps").write_text(str(total))
    rack.run("job", "resume", "train", on=THREE)
    wait_until(lambda: rack.job(TWO, job)["phase"] == "ended", seconds=180, why="training ends")

    shown = json.loads(rack.run("job", "show", "train", "--json", on=FOUR))
    assert (shown["result"], shown["progress_lost"]) == ("succeeded", None)
    log = rack.run("job", "logs", "train", "--tail", "all", on=FOUR)
    assert steps_of(log) == list(range(1, total + 1))
    assert log.splitlines()[-1] == uninterrupted_result(rack, total)
    machines = [rack.machine_path(node) for node in nodes]
    of_four = BudgetChecker(
        machines, allowed_watts=rack.allowed_watts, since_seconds=joined_seconds
    )
    for verdict in (rack.check_budget(), of_four.conclude()):
        assert verdict.instants > 0
        assert verdict.violation_count == 0, verdict


@pytest.mark.slow
def test_training_on_a_destroyed_node_ends_with_the_weights_of_an_uninterrupted_run(rack):
    shared = rack.folder / "shared"
    shared.mkdir()
    shutil.copy(EXAMPLE, shared)
    (shared / "run.sh").write_text("exec python train.py --delay 0.002 --steps $(cat steps)\n")
    (shared / "steps").write_text("1000000")
    options = ("--name=train", "--checkpoint=ckpt", "--env=OMP_NUM_THREADS=1")
    job = submit(rack, THREE, *options, f"--workdir={shared}", "--", "bash", "run.sh")
    output = rack.state_dir(THREE) / "jobs" / job / "output.log"
    wait_until(
        lambda: output.exists() and "step 520 " in output.read_text(),
        seconds=180,
        why="training is past its first periodic checkpoint",
    )

    rack.power_off(THREE)
    last_step = steps_of(output.read_text())[-1]
    shutil.rmtree(rack.state_dir(THREE))
    total = last_step + 520  # beyond any checkpoint whose log lines were lost
    (shared / "steps").write_text(str(total))
    recovered = rack.run("cluster", "recover", THREE, "--powered-off", "--yes", "--json")

    (plan,) = json.loads(recovered)["jobs"]
    assert (plan["id"], plan["resumes_from"]) == (job, "checkpoint")
    owner = plan["to_name"]
    wait_until(lambda: rack.job(owner, job)["phase"] == "ended", seconds=180, why="training ends")
    assert rack.job(owner, job)["result"] == "succeeded"
    log = rack.run("job", "logs", "train", "--tail", "all", on=owner)
    steps = steps_of(log)
    assert steps[0] > 500
    assert steps == list(range(steps[0], total + 1))
    assert log.splitlines()[-1] == uninterrupted_result(rack, total)


@pytest.mark.slow
def test_torchrun_workers_save_and_resume_after_a_migration(rack):
    launcher = ("python", "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2")
    options = ("--name=train", "--checkpoint=ckpt", "--env=GLOO_SOCKET_IFNAME=lo")
    job = submit(
        rack,
        ONE,
        *options,
        "--",
        *launcher,
        "--local-addr=127.0.0.1",
        "train.py",
        "--steps=1000000",
    )
    wait_for_attempts(rack, job, 1)

    assert "progress" not in rack.run("migrate", "train", "--to", TWO)
    wait_for_attempts(rack, job, 2)
    assert rack.run("job", "stop", "train").endswith(f"is stopped on {TWO}\n")

    steps = steps_of(rack.run("job", "logs", "train", "--tail", "all"))
    assert steps == list(range(1, len(steps) + 1))

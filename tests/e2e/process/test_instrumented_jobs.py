"""Unmodified training scripts move between real agents without repeating a step."""

import json
import os
import subprocess
from contextlib import ExitStack

import psutil
import pytest

from esnode.jobs.hook.status import read_status
from tests.support.builders.stateful_scripts import StatefulScript
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.training.differential import Products
from tests.support.harness.training.training_programs import (
    LIGHTNING,
    TRAINER,
    printed_steps,
    printed_weights,
    training_environment,
)

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"
ENFORCE = ("--control-mode=enforce", "--control-settle=1s")


class InstrumentedJob:
    """A job that takes 1 s per step until `finish`, so that it outlasts any interruption."""

    def __init__(self, rack, launcher, script, steps):
        self.rack, self.training = rack, training_environment()
        self.command = self.training.command(launcher, script, f"--steps={steps}")
        variables = [f"--env={name}={value}" for name, value in self.training.variables.items()]
        submitted = rack.run(
            *("job", "submit", "--json", "--name=train"),
            *("--gpus=2", "--preemptible", "--instrument", "--checkpoint=out", *variables),
            *(f"--workdir={rack.folder}", "--", *self.command),
            *("--step-seconds=1", "--fast-file=fast"),
        )
        self.id = json.loads(submitted)["id"]

    def show(self):
        return json.loads(self.rack.run("job", "show", "train", "--json"))

    def wait_until_training(self, attempt):
        """Return the node on which this attempt has trained a step."""
        nodes = []

        def is_training():
            status = read_status(self.rack.folder / "out", self.id)
            if status is None or status.attempt != attempt:
                return False
            checkpoint = self.show()["checkpoint"]
            nodes[:] = self.rack.running_at(self.id)
            return nodes and (checkpoint["step"] or 0) > (checkpoint["resumed_step"] or 0)

        wait_until(is_training, seconds=600, why=f"attempt {attempt} trains")
        checkpoint = self.show()["checkpoint"]
        if attempt > 1:
            step = checkpoint["resumed_step"]
            assert f"saved at step {step}, resumed at step {step}" in checkpoint["summary"]
        (node,) = nodes
        return node

    def finish(self, node):
        """Return the job's whole log."""
        (self.rack.folder / "fast").touch()
        wait_until(
            lambda: self.rack.job(node, self.id)["phase"] == "ended", seconds=600, why="the end"
        )
        log, shown = self.rack.run("job", "logs", "train", "--tail", "all"), self.show()
        assert (shown["result"], shown["progress_lost"]) == ("succeeded", None), log
        return log

    def undisturbed_weights(self):
        (folder := self.rack.folder / "undisturbed").mkdir()
        output = subprocess.check_output(
            [*self.command, "--step-seconds=0"],
            cwd=folder,
            env=os.environ | self.training.variables,
            text=True,
        )
        return printed_weights(output)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "launcher"),
    [
        pytest.param(TRAINER, "shell"),
        pytest.param(TRAINER, "uv-torchrun", marks=pytest.mark.slow),
        pytest.param(LIGHTNING, "alone", marks=pytest.mark.slow),
    ],
    ids=lambda value: getattr(value, "stem", value),
)
def test_migration_repeats_no_step(tmp_path, script, launcher):
    training_environment()
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.form()
        job = InstrumentedJob(rack, launcher, script, steps=200)
        job.wait_until_training(1)

        assert "progress" not in rack.run("job", "migrate", "train", "--to", TWO, on=THREE)

        log = job.finish(job.wait_until_training(2))
        assert printed_steps(log) == list(range(1, 201))
        assert len(printed_weights(log)) == 1


WAITING = """
class Waiting(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        print("step", state.global_step, flush=True)
        while state.global_step == 4 and os.path.exists("pause"):
            time.sleep(0.05)

    def result(self):
        return 0

callbacks.append(Waiting())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("features", "verdict"),
    [("teacher ring nested_views phase", "exact"), ("teacher session copied_files", "approximate")],
)
def test_state_beside_the_model_survives_a_migration(tmp_path, features, verdict):
    training = training_environment()
    script = StatefulScript(dict.fromkeys(features.split(), "init"))
    command = training.command("alone", script.write(tmp_path / "t.py", before_training=WAITING))
    moved, undisturbed = tmp_path / "moved", tmp_path / "undisturbed"
    moved.mkdir()
    undisturbed.mkdir()
    (moved / "pause").touch()
    subprocess.run(command, cwd=undisturbed, env=os.environ | training.variables, check=True)
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.form()
        options = [f"--env={name}={value}" for name, value in training.variables.items()]
        options += ["--gpus=2", "--instrument", "--checkpoint=out", f"--workdir={moved}"]
        job = json.loads(rack.run("job", "submit", "--json", *options, "--", *command))["id"]

        def log():
            return rack.run("job", "logs", job, "--tail", "all")

        wait_until(lambda: rack.running_at(job) and "step 4" in log(), seconds=600, why="step 4")
        assert read_status(moved / "out", job).verdict == verdict, log()
        rack.run("job", "migrate", job, "--to", TWO, "--no-wait")
        wait_until(lambda: any(tmp_path.rglob("hook-request.json")), seconds=60, why="the request")
        (moved / "pause").unlink()
        wait_until(lambda: TWO in rack.running_at(job), seconds=600, why="the migration")
        wait_until(lambda: rack.job(TWO, job)["phase"] == "ended", seconds=600, why="the end")

        assert printed_steps(log()) == list(range(1, 10))
        assert Products.of(moved).results == Products.of(undisturbed).results


@pytest.mark.slow
def test_stopped_training_shows_its_verdict(tmp_path):
    training = training_environment()
    script = StatefulScript({}).write(tmp_path / "t.py", before_training=WAITING)
    (tmp_path / "pause").touch()
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.names = rack.names[:2]
        rack.form()
        options = [f"--env={name}={value}" for name, value in training.variables.items()]
        options += ["--parsable", "--instrument", "--checkpoint=out", f"--workdir={tmp_path}"]

        def run(*words):
            return rack.run("job", *words, on=TWO)

        job = run("submit", *options, "--", *training.command("alone", script)).strip()
        wait_until(lambda: "step 4" in run("logs", job), seconds=600, why="step 4")
        run("stop", "--no-wait", job)
        wait_until(lambda: any(tmp_path.rglob("hook-request.json")), seconds=60, why="the request")
        (tmp_path / "pause").unlink()
        wait_until(lambda: rack.job(TWO, job)["state"] == "stopped", seconds=600, why="the stop")

        assert json.loads(run("show", "--json", job))["checkpoint"]["verdict"] == "exact"
        assert "resume      exact" in run("show", job)


def set_budgets(rack, **budgets):
    for name, watts in budgets.items():
        rack.run("power", "budget", "set", name, str(watts), "--yes", "--wait=50s")


@pytest.mark.slow
def test_trainer_survives_shortage_preemption_heat_and_drain_with_the_same_weights(tmp_path):
    training_environment()
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ENFORCE)
        rack.form(racks={TWO: "r02", THREE: "r02"})
        set_budgets(rack, r01=2200, r02=2400)
        job = InstrumentedJob(rack, "torchrun", TRAINER, steps=600)
        assert job.wait_until_training(1) == ONE

        set_budgets(rack, r01=1200, r02=4400)
        second = job.wait_until_training(2)
        assert second != ONE
        assert "power" in rack.run("migrations")
        set_budgets(rack, r01=2200)

        urgent = (f"--node={second}", "--gpus=2", "--priority=9", "--wait", "--", "true")
        rack.run("job", "submit", *urgent, on=second)
        hot = job.wait_until_training(3)

        rack.run("simulated", "heat", "0", "--cooling-ratio", "0.15", on=hot)
        cool = job.wait_until_training(4)
        assert cool != hot

        rack.run("cluster", "drain", cool, "--wait", "0s")
        last = job.wait_until_training(5)
        assert last != cool

        log = job.finish(last)
        assert printed_steps(log) == list(range(1, 601))
        assert printed_weights(log) == job.undisturbed_weights() != []


@pytest.mark.slow
def test_training_behind_tee_survives_a_stop_and_a_kill(tmp_path):
    training = training_environment()
    command = training.command(
        "alone", TRAINER, "--steps=200", "--step-seconds=1", "--fast-file=fast"
    )
    variables = [f"--env={name}={value}" for name, value in training.variables.items()]

    def steps():
        return printed_steps(rack.run("job", "logs", "train", "--tail", "all"))

    def wait_for_new_step():
        count = len(steps())
        wait_until(lambda: len(steps()) > count, seconds=600, why="a step")

    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--jobs-to-peers=false",))
        rack.names = (ONE,)
        rack.form()
        rack.run(
            *("job", "submit", "--name=train", "--instrument", "--checkpoint=out", *variables),
            *(
                f"--workdir={rack.folder}",
                "--",
                "bash",
                "-c",
                '"$@" | tee log; echo >>published',
                "-",
                *command,
            ),
        )
        wait_for_new_step()
        rack.run("job", "stop", "train")
        saved_step = steps()[-1]
        assert not (rack.folder / "published").exists()

        rack.run("job", "resume", "train")
        wait_for_new_step()
        shell = psutil.Process(json.loads(rack.run("job", "show", "--json", "train"))["main_pid"])
        next(child for child in shell.children() if child.name() != "tee").kill()
        assert "killed before it had finished" in rack.run("job", "wait", "train", code=1)

        earlier_count = len(steps())
        (rack.folder / "fast").touch()
        rack.run("job", "resume", "train")
        wait_until(lambda: steps()[-1] == 200, seconds=600, why="the last step")
        ended = rack.run("job", "wait", "train")
        assert "succeeded" in ended
        assert "a training" not in ended
        assert steps()[earlier_count] > saved_step
        wait_until(lambda: not list(rack.folder.glob("out/.esnode")), seconds=60, why="clean-up")

"""At a stop, a training with a real DataLoader saves its last step, and no other process saves."""

import shlex

import pytest

from tests.support.harness.jobs.wrapped_training import STOPPERS
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = pytest.mark.process
slow = pytest.mark.slow

START_METHODS = [
    pytest.param("", id="default"),
    pytest.param("spawn", marks=slow),
    pytest.param("fork", marks=slow),
]


def saves_at_stop(folder, stopper, start_method, *arguments):
    training = training_environment()
    script = PROGRAMS / "loop_module_handler.py"
    options = ("--workers=1", f"--start-method={start_method}", *arguments)
    command = training.command("alone", script, *options)
    words = ["env", *map("=".join, training.variables.items()), *command]
    STOPPERS[stopper](folder, f"exec {shlex.join(words)} 2>errors")
    saves = folder / "saves"
    assert saves.exists(), saves.with_name("errors").read_text()
    return sorted(saves.read_text().splitlines())


@pytest.mark.parametrize("start_method", START_METHODS)
@pytest.mark.parametrize(
    "stopper", ["job", pytest.param("pod", marks=slow), pytest.param("slurm", marks=slow)]
)
def test_handler_at_module_level_runs_only_in_the_training(tmp_path, stopper, start_method):
    assert saves_at_stop(tmp_path, stopper, start_method) == ["rank 0, step 3"]


@pytest.mark.parametrize("start_method", START_METHODS)
@pytest.mark.parametrize("stopper", ["job", pytest.param("pod", marks=slow)])
def test_rank_0_that_has_started_the_other_ranks_saves(tmp_path, stopper, start_method):
    saves = saves_at_stop(tmp_path, stopper, start_method, "--devices=2")

    assert saves == ["rank 0, step 3", "rank 1, step 3"]

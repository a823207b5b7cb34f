"""Real training programs that save on a signal do save their last step when their job is stopped.

That holds whichever launcher starts them.
"""

import shutil

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import bench
from tests.support.harness.training.training_programs import (
    LOOP_SIGTERM,
    LOOP_SIGUSR1,
    TRAINER_JIT,
    printed_steps,
    training_environment,
)

pytestmark = pytest.mark.process
slow = pytest.mark.slow


def command_of(training, launcher, script):
    arguments = (
        "--steps=100000",
        "--save-seconds=5" if launcher == "micromamba" else "--workers=2",
    )
    if script is TRAINER_JIT and launcher != "alone":
        # Each rank starts its save 3 s after the signal, by its own timer, and Trainer deadlocks
        # if a step begins between two ranks' timers. With long steps, both expire within one.
        arguments += ("--step-seconds=8",)
    if launcher != "micromamba":
        return training.command(launcher, script, *arguments)
    micromamba = shutil.which("micromamba") or pytest.skip("micromamba is not installed")
    return [micromamba, "run", "-p", "./conda", *training.command("alone", script, *arguments)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "launcher"),
    [
        pytest.param(LOOP_SIGTERM, "uv-torchrun"),
        pytest.param(TRAINER_JIT, "alone", marks=slow),
        pytest.param(TRAINER_JIT, "torchrun", marks=slow),
        pytest.param(TRAINER_JIT, "accelerate", marks=slow),
        pytest.param(LOOP_SIGTERM, "torchrun", marks=slow),
        pytest.param(LOOP_SIGTERM, "uv", marks=slow),
        pytest.param(LOOP_SIGTERM, "micromamba", marks=slow),
        pytest.param(LOOP_SIGTERM, "shell", marks=slow),
        pytest.param(LOOP_SIGUSR1, "uv-torchrun", marks=slow),
        pytest.param(LOOP_SIGUSR1, "shell", marks=slow),
    ],
    ids=lambda value: getattr(value, "stem", value),
)
def test_program_saves_its_last_step_when_it_is_stopped(tmp_path, script, launcher):
    training = training_environment()
    (tmp_path / "conda" / "conda-meta").mkdir(parents=True)
    with bench(tmp_path / "jobs") as jobs:
        job = jobs.start(
            *command_of(training, launcher, script),
            workdir=str(tmp_path),
            environment=training.variables | {"HOME": str(tmp_path)},
            checkpoint={"class": "app", "path": "out"},
            stop={"grace": "180s"},
        )
        jobs.wait_for_output(job, "step 3\n")

        jobs.adapter.checkpoint(job)
        wait_until(lambda: jobs.adapter.is_saved(job), seconds=180, why="the save is over")
        jobs.adapter.stop(job)
        status = jobs.wait_for_end(job, seconds=180)

        output = jobs.output(job)
        last = printed_steps(output)[-1]
        assert status.checkpoint.is_saved, output
        assert "script finished" not in output
        if script is TRAINER_JIT:  # Trainer finishes one more step while it saves
            saved = max(int(path.name.split("-")[1]) for path in tmp_path.glob("out/checkpoint-*"))
            assert saved >= last - 1, output
        else:
            assert f"saved {last}\n" in output

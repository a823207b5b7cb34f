"""esnode saves and resumes real Hugging Face Trainer, Lightning and plain PyTorch programs."""

import contextlib
import json
import shutil

import pytest

from esnode.jobs.hook.esnode_hook import state_folder
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.training_programs import (
    LIGHTNING,
    LOOP_HOOK,
    PROGRAMS,
    TRAINER,
    training_environment,
)

pytestmark = pytest.mark.peers
slow = pytest.mark.slow
both_frameworks = pytest.mark.parametrize(
    "script", [TRAINER, pytest.param(LIGHTNING, marks=slow)], ids=lambda script: script.stem
)

ALL_STEPS = list(range(1, 21))
"""The step numbers of a whole training run. On one rank, an epoch has 12 steps."""
LONGER = "--steps=32"
"""The option for a longer training run.

With several processes, a training can take up to 20 steps to answer a request to save.
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fork-server")
    with contextlib.closing(ForkServer(training_environment(), folder)) as server:
        yield server


@pytest.fixture
def job(server, tmp_path):
    with contextlib.closing(HookedJob(server, tmp_path)) as job:
        yield job


def settings(**values):
    return f"--settings={json.dumps(values)}"


def assert_stops_change_nothing(job, steps, *command):
    """Stop and resume the job after each of these steps, and compare it with an
    uninterrupted run.
    """
    stopped = [job.stopped_after(f"step {step}", *command) for step in steps]
    saved_step = job.status().saved_step
    last = job.start(*command).finish()
    undisturbed = job.undisturbed(*command)

    assert [step for attempt in (*stopped, last) for step in attempt.steps] == undisturbed.steps
    assert [attempt.weights for attempt in stopped] == [[]] * len(stopped)
    assert last.weights == undisturbed.weights != []
    assert job.status().resumed_step == saved_step == stopped[-1].steps[-1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "ranks_count"),
    [
        (TRAINER, 1),
        (TRAINER, 2),
        (LIGHTNING, 1),
        pytest.param(LIGHTNING, 2, marks=slow),
        pytest.param(LOOP_HOOK, 1, marks=slow),
        (LOOP_HOOK, 2),
    ],
    ids=lambda value: getattr(value, "stem", value),
)
def test_stopped_program_ends_with_the_weights_of_an_undisturbed_run(
    job, server, script, ranks_count
):
    is_old = any(server.training.folder.glob("lib/*/site-packages/transformers-4.49.*"))
    if is_old and (script, ranks_count) == (TRAINER, 2):
        pytest.skip("transformers 4.49 cannot load a checkpoint on several CPU ranks")
    job.ranks_count = ranks_count

    assert_stops_change_nothing(job, [7], script, LONGER)


@slow
@both_frameworks
def test_stops_around_the_end_of_an_epoch_change_nothing(job, script):
    assert_stops_change_nothing(job, [11, 12, 13], script)


@slow
@pytest.mark.parametrize(
    "values",
    [
        {"gradient_accumulation_steps": 5},
        {"eval_strategy": "steps", "eval_steps": 3, "save_steps": 2, "save_total_limit": 1},
        {"eval_strategy": "epoch", "save_strategy": "epoch", "max_steps": -1},
        {"save_strategy": "no", "dataloader_num_workers": 0},
        {"save_only_model": True, "save_steps": 3},
        {"output_dir": "elsewhere", "save_steps": 3},
    ],
    ids=lambda values: "-".join(values),
)
def test_trainer_resumes_exactly_with_these_arguments(job, values):
    assert_stops_change_nothing(job, [3, 7], TRAINER, settings(**values))


@slow
@pytest.mark.parametrize(
    "option",
    [
        settings(accumulate_grad_batches=5),
        settings(val_check_interval=3),
        settings(max_steps=-1, max_epochs=2, enable_checkpointing=False, logger=False),
        settings(default_root_dir="elsewhere"),
        '--loader={"persistent_workers": true}',
        "--workers=0",
    ],
    ids=["accumulation", "validation", "epochs", "elsewhere", "persistent-workers", "no-workers"],
)
def test_lightning_resumes_exactly_with_these_arguments(job, option):
    assert_stops_change_nothing(job, [3, 7], LIGHTNING, option)


@slow
def test_package_pytorch_lightning_is_hooked_too(job):
    job.variables["LIGHTNING_PACKAGE"] = "pytorch_lightning"

    assert_stops_change_nothing(job, [7], LIGHTNING)
    assert job.status().framework.startswith("pytorch_lightning 2.")


@slow
@pytest.mark.parametrize("strategy", ["ddp", "ddp_fork"])
def test_ranks_that_lightning_starts_save_and_resume(job, strategy):
    options = (settings(devices=2, strategy=strategy), "--workers=0", LONGER)

    assert_stops_change_nothing(job, [7], LIGHTNING, *options)
    assert job.status().warnings == ()


@slow
@pytest.mark.parametrize("name", ["trainer_trl", "trainer_resumes", "trainer_early_stop"])
def test_other_trainer_scripts_resume_exactly(job, server, name):
    if name == "trainer_trl" and not shutil.which(server.training.program("trl")):
        pytest.skip("the training environment lacks TRL")

    assert_stops_change_nothing(job, [5, 7], PROGRAMS / f"{name}.py")


def test_each_train_call_resumes_from_its_own_checkpoint(job):
    script = PROGRAMS / "trainer_stages.py"

    first = job.stopped_after("step 3", script, "--steps=6")
    second = job.stopped_after("step 2", script, "--steps=6")
    third = job.start(script, "--steps=6").finish()

    assert [first.steps, second.steps, third.steps] == [[1, 2, 3], [4, 5, 6, 1, 2], [3, 4, 5, 6]]
    assert "published" not in first.output + second.output
    assert third.output.count("returned at 6") == 2
    assert third.weights == job.undisturbed(script, "--steps=6").weights


@slow
def test_each_fit_call_resumes_from_its_own_checkpoint(job):
    command = (LIGHTNING, "--steps=6", "--fits=2")

    first = job.stopped_after("step 3", *command)
    second = job.stopped_after("step 2", *command)
    third = job.start(*command).finish()

    assert [first.steps, second.steps, third.steps] == [[1, 2, 3], [4, 5, 6, 1, 2], [3, 4, 5, 6]]
    assert third.weights == job.undisturbed(*command).weights


@slow
@both_frameworks
def test_request_during_the_last_step_is_answered_before_the_script_continues(job, script):
    assert_stops_change_nothing(job, [20], script)


@both_frameworks
def test_kill_during_a_save_leaves_the_previous_checkpoint(job, script):
    job.stopped_after("step 3", script)
    killed = job.start(script, pauses=("step 6", "saving"))
    killed.wait_for("step 6")
    job.request(then_exit=True)
    killed.release("step 6")
    killed.wait_for("saving")
    killed.kill()

    assert (job.status().saved_step, job.status().answered_request) == (3, None)
    assert job.start(script).finish().steps == ALL_STEPS[3:]
    assert not list(job.folder.rglob("save-6-*"))


@slow
@pytest.mark.parametrize("resumed_step", [0, 5])
def test_kill_during_the_script_s_own_save_does_not_break_its_resume(job, resumed_step):
    script = PROGRAMS / "trainer_resumes.py"
    if resumed_step:
        job.stopped_after(f"step {resumed_step}", script)
    killed = job.start(script, pauses=("saving",))
    killed.wait_for("saving")
    killed.kill()

    last = job.start(script).finish()

    assert last.steps == ALL_STEPS[resumed_step:]
    assert last.weights == job.undisturbed(script).weights


@slow
@pytest.mark.parametrize(
    "command", [(TRAINER, settings(save_steps=12)), (LIGHTNING,)], ids=["trainer", "lightning"]
)
def test_killed_job_resumes_from_the_script_s_periodic_checkpoint(job, command):
    killed = job.start(*command, pauses=("step 15",))
    killed.wait_for("step 15")
    killed.kill()

    last = job.start(*command).finish()

    assert last.steps == ALL_STEPS[12:]
    assert last.weights == job.undisturbed(*command).weights


@both_frameworks
def test_new_job_ignores_the_checkpoint_of_another_job(job, script):
    job.stopped_after("step 5", script)

    job.id = "job2"
    assert job.stopped_after("step 3", script).steps == [1, 2, 3]
    job.id = "job1"
    assert job.stopped_after("step 6", script).steps == [6]


@slow
def test_checkpoint_that_another_job_overwrote_is_not_resumed(job):
    command = (TRAINER, settings(save_steps=4))
    job.killed_after("step 5", *command)
    job.id = "job2"
    job.start(TRAINER, settings(save_steps=4, learning_rate=0.5)).finish()

    job.id = "job1"
    last = job.start(*command).finish()

    assert last.steps == ALL_STEPS
    assert "checkpoint-4 is missing or has changed" in last.output


@slow
@both_frameworks
def test_checkpoint_folder_alone_suffices_on_another_node(job, script):
    command = (script, "--output=local")
    first = job.stopped_after("step 7", *command)
    source = job.folder
    job.folder = source / "destination"
    shutil.copytree(source / "out", job.folder / "out", copy_function=shutil.copyfile)
    shutil.rmtree(source / "out")

    assert first.steps + job.start(*command).finish().steps == ALL_STEPS


@slow
@both_frameworks
def test_request_without_exit_is_answered_once_and_changes_nothing(job, script):
    attempt = job.start(script, pauses=("step 3", "step 6"))
    attempt.wait_for("step 3")
    job.request("heat", then_exit=False)
    attempt.release("step 3")
    attempt.wait_for("step 6")
    wait_until(lambda: job.status().step >= 5, seconds=60, why="the step in the status")
    status = job.status()
    attempt.release("step 6")
    attempt.finish()

    assert (status.state, status.saved_step, status.answered_request) == ("training", 3, "heat")
    assert attempt.output.count("esnode: saved at step") == 1
    assert attempt.weights == job.undisturbed(script).weights


@slow
def test_hook_stands_aside_under_an_unknown_version(job):
    attempt = job.start(PROGRAMS / "trainer_future.py", pauses=("step 3",))
    attempt.wait_for("step 3")
    job.request(then_exit=True)
    attempt.release("step 3")

    assert attempt.finish().steps == ALL_STEPS
    assert job.status().state == "unsupported"
    assert job.status().reason == "transformers 99.0.0 is not supported; use 4.49 to 5.x"


@slow
@pytest.mark.parametrize("ranks_count", [1, 2])
@both_frameworks
def test_unusable_checkpoint_folder_does_not_break_training(job, script, ranks_count):
    job.ranks_count = ranks_count
    (job.folder / "out").mkdir()
    for folder in (state_folder.inside, state_folder.beside):
        folder(job.folder / "out").touch()

    attempt = job.start(script).finish()

    assert attempt.steps == ALL_STEPS
    assert "the training hook stands aside: cannot use the checkpoint folder" in attempt.output


@slow
@both_frameworks
def test_failed_save_is_reported_and_training_continues(job, script):
    attempt = job.start(script, pauses=("step 3", "step 5"))
    attempt.wait_for("step 3")
    (call_folder,) = state_folder.beside(job.folder / "out").glob(f"{job.id}/training-*")
    shutil.rmtree(call_folder)
    call_folder.touch()
    job.request(then_exit=True)
    attempt.release("step 3")
    attempt.wait_for("step 5")
    status = job.status()
    attempt.release("step 5")

    assert attempt.finish().steps == ALL_STEPS
    assert (status.saved_step, status.answered_request) == (None, None)
    assert status.failed_request == "request1"
    assert status.reason.startswith("the save at step 3 failed: ")

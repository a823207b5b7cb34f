"""Tests stopping and resuming training scripts that use coding patterns from real programs.

A resume must not lose trained weights, give the script a wrong path, or print a false warning.
"""

import contextlib
import json
import re
import shutil

import pytest

from tests.support.harness.training.differential import STARTED_OVER, Products, compare, run_stopped
from tests.support.harness.training.hooked_jobs import ForkServer, FreshInterpreters, HookedJob
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.peers, pytest.mark.slow, pytest.mark.xdist_group("habits")]

TRAINER = PROGRAMS / "trainer_habits.py"
LIGHTNING = PROGRAMS / "lightning_habits.py"


def stem(value):
    return getattr(value, "stem", value)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fork-server")
    with contextlib.closing(ForkServer(training_environment(), folder)) as server:
        yield server


@pytest.fixture
def job(server, tmp_path):
    with contextlib.closing(HookedJob(server, tmp_path)) as job:
        job.first_arguments = []
        yield job


@pytest.mark.parametrize(
    ("script", "features"),
    [
        (TRAINER, "empty-function"),
        (TRAINER, "empty-method"),
        (TRAINER, "inner"),
        (TRAINER, "empty-method own-format late"),
        (LIGHTNING, "empty-method"),
    ],
    ids=stem,
)
def test_weights_are_loaded_although_the_script_has_replaced_the_loader(job, script, features):
    found = run_stopped(job, ["step 5"], script, *features.split())

    found.assert_identical()
    assert found.steps_count == 12


def test_weights_are_loaded_on_every_rank(job):
    job.ranks_count = 2

    found = run_stopped(job, ["step 5"], TRAINER, "empty-function")

    resumed, undisturbed = found.resumed.results["case"], found.undisturbed.results["case"]
    assert resumed["weights"] == undisturbed["weights"], found.log
    assert "resumed at step" in found.log


@pytest.mark.parametrize("script", [TRAINER, LIGHTNING], ids=stem)
def test_weights_are_loaded_from_the_script_s_own_checkpoint_after_a_crash(job, script):
    def weights_after_a_crash(*features):
        job.id = f"job{len(job.attempts)}"
        shutil.rmtree(job.folder / "out", ignore_errors=True)
        job.killed_after("step 5", script, *features)
        assert len(job.start(script, *features).finish().steps) < 12
        return Products.of(job.folder).results["case"]["weights"]

    assert weights_after_a_crash("empty-method") == weights_after_a_crash()


@pytest.mark.parametrize(
    ("script", "features"),
    [
        (TRAINER, "empty-function own-format"),
        (TRAINER, "own-format"),
        (TRAINER, "partial"),
        (LIGHTNING, "partial"),
    ],
    ids=stem,
)
def test_training_starts_over_if_its_weights_cannot_be_loaded(job, script, features):
    found = run_stopped(job, ["step 5"], script, *features.split())

    assert found.resumed.results["case"] == found.undisturbed.results["case"], found.log
    assert found.steps_count == 5 + 12
    assert found.has_warning(f"{STARTED_OVER}: its trained weights could not be loaded")
    assert job.status().verdict == "starts_over"
    kept = job.folder / re.search(r"the checkpoint is kept in (.*)", found.log)[1]
    assert any(kept.iterdir())


def test_job_fails_if_weights_are_missing_when_it_is_too_late_to_start_over(job):
    command = (TRAINER, "partial", "late")
    attempts = [job.stopped_after("step 5", *command), job.start(*command).finish(1)]
    attempts.append(job.start(*command).finish())

    found = compare(job, attempts, job.undisturbed(*command))

    assert [len(attempt.steps) for attempt in attempts] == [5, 0, 12]
    assert found.has_warning("model.layers.2.weight")
    assert found.resumed.results == found.undisturbed.results


def test_rounded_weights_resume(job):
    found = run_stopped(job, ["step 5"], TRAINER, "rounded")

    assert found.steps_count == 12
    assert found.has_warning("unless the script rounds them")


@pytest.mark.parametrize("ending", ["stop", "kill after the training", "undisturbed"])
def test_paths_that_a_trainer_reports_are_in_its_present_output_folder(job, ending):
    if ending == "stop":
        job.stopped_after("step 5", TRAINER, "dated")
    elif ending == "kill after the training":
        job.killed_after("trained", TRAINER, "dated")

    job.start(TRAINER, "dated").finish()

    paths = json.loads((job.folder / "paths.json").read_text())
    assert paths["noted"] == f"{paths['output']}/checkpoint-12"
    assert paths["listed"] == [f"{paths['output']}/checkpoint-{step}" for step in (12, 4, 8)]
    assert list(job.folder.glob("out/v0-*/checkpoint-4/model.safetensors"))
    if ending == "stop":
        assert job.status().warnings == ()


def test_hook_s_last_save_is_not_reported_as_the_program_s(job):
    job.start(TRAINER, "no-saves", "lists-saves").finish()

    paths = json.loads((job.folder / "paths.json").read_text())
    assert job.status().saved_step == 12
    assert (paths["noted"], paths["saved"]) == (None, [])


@pytest.mark.parametrize("features", ["dated", "reads-folder"])
def test_lightning_script_finds_its_models_and_logs_where_it_expects_them(job, features):
    found = run_stopped(job, ["step 5", "step 3"], LIGHTNING, features)

    assert found.resumed.results == found.undisturbed.results, found.log
    assert (found.steps_count, found.warnings) == (12, ())


def test_equal_data_resumes_in_a_fresh_interpreter_with_another_hash_seed(job, server):
    job.server = FreshInterpreters(server)
    job.variables["PYTHONHASHSEED"] = "1"
    job.stopped_after("step 5", TRAINER, "unordered")
    job.variables["PYTHONHASHSEED"] = "2"

    assert len(job.start(TRAINER, "unordered").finish().steps) == 7
    assert job.status().warnings == ()


def test_workers_of_a_fork_server_resume_exactly(job, server):
    """Python 3.14 starts a loader's workers that way, and they import the script again."""
    job.server = FreshInterpreters(server)
    command = PROGRAMS / "lightning_fit.py", "--workers=1", "--steps=12"
    expected = job.undisturbed(*command).weights
    job.stopped_after("step 5", *command)

    resumed = job.start(*command).finish()

    assert (len(resumed.steps), resumed.weights) == (7, expected)
    assert job.status().warnings == ()


def test_progress_log_and_time_index_leave_the_verdict_exact(job, server):
    has_pandas = any(server.training.folder.glob("lib/*/site-packages/pandas"))

    found = run_stopped(job, ["step 5"], TRAINER, "pandas" if has_pandas else "plain")

    found.assert_identical()
    assert found.attempts[0].verdict == "exact", found.log


def test_caveats_share_one_line_that_is_no_warning(job):
    first = job.stopped_after("step 8", PROGRAMS / "lightning_cases.py", "workers", "iterator")

    (line,) = re.findall(r"esnode: .*approximately.*", first.output)
    assert "Schedule.rates" in line
    assert "workers" in line
    assert "esnode: warning" not in first.output


def test_python_tokenizer_s_cache_is_restored(job):
    """A resume restores the cache of a tokenizer that is written in Python.

    The script's data set also holds a reference to the module `transformers`, which esnode must not
    try to save.
    """
    found = run_stopped(job, ["step 1"], TRAINER, "tokenizer")

    found.assert_identical()


def test_class_from_the_sanity_check_costs_no_step_outputs(job):
    found = run_stopped(job, ["step 4"], LIGHTNING, "lazy-class")

    found.assert_identical()


def test_verdict_foresees_that_a_resume_skips_the_sanity_check(job):
    """Lightning runs a sanity check before it trains, but skips that check when it resumes.

    If the check creates an attribute of the model, the resumed run lacks it. esnode must predict
    that the resume is not exact, and name the attribute.
    """
    found = run_stopped(job, ["step 4"], LIGHTNING, "lazy-object")

    assert found.attempts[0].verdict == "approximate", found.log
    assert "model.outputs" in found.attempts[0].output
    assert found.has_warning("model.outputs")

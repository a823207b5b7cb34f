"""A training script that is stopped and resumed gives the same results as an uninterrupted run.

If it does not, the job must show a warning that says why.
"""

import contextlib
import itertools
import json
import shutil
from dataclasses import replace

import pytest

from esnode.jobs.hook.esnode_hook.environment import AVOIDS_LINKS
from esnode.jobs.hook.esnode_hook.record_fields import has_unfinished_training
from esnode.jobs.hook.status import read_reports
from tests.support.builders.training_scripts import generate
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.slow_cases import seeds
from tests.support.harness.training.differential import (
    INEXACT,
    STARTED_OVER,
    Products,
    check_generated,
    compare,
    run_generated,
    run_stopped,
)
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.peers, pytest.mark.xdist_group("differential")]
slow = pytest.mark.slow

PROGRAMS_COUNT = 30
QUICK_PROGRAMS_COUNT = 4
TRAINER_CASES = PROGRAMS / "trainer_cases.py"
LIGHTNING_CASES = PROGRAMS / "lightning_cases.py"
WITHOUT_EVIDENCE = "sys.modules['esnode_hook.evidence'].Evidence.differences = lambda *_: []"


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
    "seed", seeds(QUICK_PROGRAMS_COUNT, first=0, slow_count=PROGRAMS_COUNT - QUICK_PROGRAMS_COUNT)
)
def test_generated_program(job, seed):
    script = generate(seed)

    check_generated(script, run_generated(job, script))


@slow
def test_generated_programs_fail_without_the_evidence_check(server, tmp_path):
    # The loop ends at the first script that shows the fault.
    for seed in range(10 * PROGRAMS_COUNT):
        script = generate(seed)
        first, last = script.plans[0], script.plans[-1]
        if first == last or len(first) > 1 or first[0]["width"] != last[0]["width"]:
            continue  # a model of another width would fail to load
        (folder := tmp_path / str(seed)).mkdir()
        with contextlib.closing(HookedJob(server, folder)) as job:
            job.first_arguments = []
            found = run_generated(job, script, preamble=WITHOUT_EVIDENCE)
        if found.resumed.results != found.undisturbed.results and script.is_exact:
            break

    assert found.resumed.results != found.undisturbed.results
    with pytest.raises(AssertionError):
        check_generated(script, found)


@slow
def test_loop_variable_tells_calls_apart_when_nothing_else_is_visible(job):
    script = next(
        script
        for script in map(generate, itertools.count())
        if "\nfor call in calls" in script.source
        and '"out/" +' not in script.source
        and script.plans[0] == script.plans[-1][::-1]
        and script.plans[0][0]["scale"] != script.plans[0][-1]["scale"]
    )
    # The hook does not look into the modules of libraries.
    hidden = replace(script, source=script.source.replace("SCALE", "torch.hidden_scale"))

    found = run_generated(job, hidden)

    assert found.resumed.results == found.undisturbed.results, found.log


def require(server, package):
    if not any(server.training.folder.glob(f"lib/*/site-packages/{package}")):
        pytest.skip(f"the training environment lacks {package}")


def test_fold_resumes_from_its_own_checkpoint_when_finished_folds_are_skipped(job, server):
    require(server, "datasets")
    command = (PROGRAMS / "trainer_folds.py", "--step-seconds=0")
    first = job.start(*command, pauses=("fold 1",))
    first.wait_for("fold 1")
    first.pause_at("step 3")
    first.release("fold 1")
    first.wait_for("step 3", count=2)
    job.request(then_exit=True)
    first.release("step 3")

    found = compare(
        job, [first.finish(143), job.start(*command).finish()], job.undisturbed(*command)
    )

    found.assert_identical()
    assert found.steps_count == 18


@slow
@pytest.mark.parametrize("feature", ["hidden", "relative", "hidden relative"])
def test_next_fold_never_gets_the_result_of_the_fold_that_the_script_has_skipped(job, feature):
    command = (PROGRAMS / "trainer_staged_folds.py", *feature.split())
    attempts = [job.killed_after("fold 1", *command), job.start(*command).finish()]

    found = compare(job, attempts, job.undisturbed(*command))

    assert found.resumed.results == found.undisturbed.results, found.log


@slow
@pytest.mark.parametrize("visible", ["nothing", "catalog", "keys"])
def test_later_fold_with_hidden_data_never_gets_the_checkpoint_of_an_interrupted_fold(job, visible):
    command = (PROGRAMS / "trainer_staged_folds.py", "hidden", "relative", "three", visible)

    found = run_stopped(job, ["step 5"], *command)

    assert found.resumed.results == found.undisturbed.results, found.log
    assert found.has_warning("cannot see its data")


@slow
def test_script_that_a_shell_loop_starts_for_each_fold_gets_no_earlier_result(job):
    command = (PROGRAMS / "trainer_staged_folds.py", "hidden", "single")

    attempts = [job.start(*command).finish() for _ in range(2)]

    assert [len(attempt.steps) for attempt in attempts] == [3, 3]


@slow
def test_folds_with_hidden_data_resume_if_each_data_set_names_its_fold(job):
    found = run_stopped(job, ["step 5"], PROGRAMS / "trainer_staged_folds.py", "hidden", "named")

    found.assert_identical()
    assert found.steps_count == 6


@slow
def test_classifier_that_reads_a_directory_resumes_without_a_warning(job):
    found = run_stopped(job, ["step 2"], PROGRAMS / "trainer_staged_folds.py")

    found.assert_identical()
    assert found.steps_count == 6


@slow
def test_optuna_trial_never_gets_the_checkpoint_of_another_trial(job, server):
    require(server, "optuna")
    script = PROGRAMS / "lightning_optuna.py"
    attempts = [job.stopped_after("step 9", script), job.start(script).finish()]
    rates = list(Products.of(job.folder).results)

    found = compare(job, attempts, job.undisturbed(script, *rates))

    assert len(rates) == 3
    assert found.resumed.results == found.undisturbed.results
    assert found.has_warning(STARTED_OVER)


@slow
def test_trainer_under_hydra_keeps_its_best_model(job, server):
    require(server, "hydra")
    folder = "hydra.run.dir=out/${now:%Y-%m-%d}/${now:%H-%M-%S-%f}"

    found = run_stopped(
        job, ["step 10"], PROGRAMS / "trainer_hydra.py", "hydra.job.chdir=true", folder
    )

    assert found.resumed.results == found.undisturbed.results, found.log
    assert found.resumed.results["hydra"]["best"][0] == "checkpoint-4"
    assert (found.steps_count, found.warnings) == (20, ())
    first, last = sorted(job.folder.glob("out/*/*/model"))
    assert sorted(path.name for path in first.glob("checkpoint-*")) == [
        "checkpoint-4",
        "checkpoint-8",
    ]
    assert len(list(last.glob("checkpoint-*"))) == 5


@slow
@pytest.mark.parametrize("version", [None, "fixed"])
def test_lightning_cli_continues_in_its_log_folder(job, server, version):
    require(server, "jsonargparse")
    logger = {"class_path": "CSVLogger", "init_args": {"save_dir": "out", "version": version}}
    best = {"class_path": "ModelCheckpoint", "init_args": {"monitor": "score"}}
    settings = {"max_epochs": 5, "log_every_n_steps": 1, "logger": logger, "callbacks": [best]}

    found = run_stopped(
        job,
        ["step 7", "step 4"],
        PROGRAMS / "lightning_cli.py",
        "fit",
        f"--trainer={json.dumps(settings)}",
    )

    found.assert_identical()
    assert found.steps_count == 15


@slow
def test_finished_runs_of_a_hydra_sweep_are_not_trained_again(job, server):
    require(server, "hydra")
    script = PROGRAMS / "lightning_sweep.py"

    found = run_stopped(job, ["step 15"], script, "--multirun", "+seed=1,2,3")

    assert found.resumed.results == found.undisturbed.results, found.log
    assert (found.steps_count, found.warnings) == (18, ())


@slow
def test_notebook_resumes_although_its_kernel_has_another_command_line(job):
    kernel = job.folder / "ipykernel_launcher.py"
    kernel.write_text(
        f"import runpy, sys; sys.path.append({str(PROGRAMS)!r})\n"
        "runpy.run_module('lightning_cases', run_name='__main__')"
    )
    first = job.stopped_after("step 5", kernel, "-f", "/run/kernel-a.json")

    attempts = [first, job.start(kernel, "-f", "/run/kernel-b.json").finish()]

    compare(job, attempts, job.undisturbed(kernel)).assert_identical()
    assert len(attempts[1].steps) == 10


@slow
@pytest.mark.parametrize(
    ("script", "features", "verdict"),
    [
        (TRAINER_CASES, "plain", "exact"),
        (TRAINER_CASES, "noise", "approximate"),
        (TRAINER_CASES, "own-noise", "approximate"),
        (TRAINER_CASES, "shuffled", "approximate"),
        (LIGHTNING_CASES, "workers", "approximate"),
        (LIGHTNING_CASES, "average", "exact"),
        (LIGHTNING_CASES, "iterator", "approximate"),
        (PROGRAMS / "lightning_optuna.py", "", "starts_over"),
    ],
    ids=lambda value: getattr(value, "stem", value),
)
def test_verdict_is_known_before_the_first_stop(job, script, features, verdict):
    job.killed_after("step 3", script, *features.split())

    assert job.status().verdict == verdict


@slow
def test_trl_with_lora_resumes_exactly(job, server):
    require(server, "peft")

    found = run_stopped(job, ["step 7"], PROGRAMS / "trainer_trl.py", "--lora", "--step-seconds=0")

    found.assert_identical()
    assert found.steps_count == 20


@slow
def test_trainings_side_by_side_both_save_and_resume(job):
    command = (PROGRAMS / "trainer_pair.py", "--step-seconds=0", "--workers=0")
    lines = ("step 9 of 0", "step 4 of 1")
    first = job.start(*command, pauses=lines)
    for line in lines:
        first.wait_for(line)
    job.request(then_exit=True)
    first.release(lines[0])

    def answers():
        return [(r.answered_request, r.is_alive) for r in read_reports(job.report_folder).values()]

    wait_until(lambda: ("request1", True) in answers(), seconds=60, why="the quick one waits")
    first.release(lines[1])
    found = compare(job, [first.finish(), job.start(*command).finish()], job.undisturbed(*command))

    found.assert_identical()
    assert all(f"resumed at step {step}" in found.log for step in (9, 4))


@slow
@pytest.mark.parametrize(
    ("script", "features"),
    [
        (TRAINER_CASES, "plain"),
        (TRAINER_CASES, "once"),
        (TRAINER_CASES, "empty-folder"),
        (LIGHTNING_CASES, "datamodule"),
        (LIGHTNING_CASES, "noise"),
        (LIGHTNING_CASES, "own-noise"),
        (LIGHTNING_CASES, "early-stop"),
        (LIGHTNING_CASES, "generator"),
        (LIGHTNING_CASES, "compiled"),
        (LIGHTNING_CASES, "average"),
        (LIGHTNING_CASES, "average-model"),
        (LIGHTNING_CASES, "torchmetrics"),
        (LIGHTNING_CASES, "freeze"),
        (LIGHTNING_CASES, "workers"),
        (LIGHTNING_CASES, "workers persistent"),
        (LIGHTNING_CASES, "workers generator"),
    ],
    ids=lambda value: getattr(value, "stem", value),
)
def test_unseeded_training_resumes_exactly(job, script, features):
    found = run_stopped(job, ["step 2", "step 2", "step 2"], script, *features.split())

    found.assert_identical()
    assert "resumed at step 6" in found.log


@slow
@pytest.mark.parametrize(
    ("script", "features", "reason"),
    [
        (TRAINER_CASES, "noise", "the next batch differs"),
        (TRAINER_CASES, "reseeded", "the random initial state"),
        (TRAINER_CASES, "random-folder", "the output folder"),
        (LIGHTNING_CASES, "reseeded", "the random initial state"),
        (LIGHTNING_CASES, "workers noise", "the next batch differs"),
        (LIGHTNING_CASES, "iterator", "the checkpoint does not hold Schedule.rates"),
    ],
    ids=lambda value: getattr(value, "stem", value),
)
def test_approximate_resume_repeats_no_step_and_says_why(job, script, features, reason):
    found = run_stopped(job, ["step 5"], script, *features.split())

    assert found.steps_count == 15, found.log
    assert found.has_warning(INEXACT), found.log
    assert found.has_warning(reason), found.log


@slow
def test_resume_from_the_script_s_lightning_checkpoint_is_approximate(job):
    job.killed_after("step 4", LIGHTNING_CASES)

    assert len(job.start(LIGHTNING_CASES).finish().steps) == 12
    assert "holds no state of random number generators" in job.status().warnings[0]


@slow
@pytest.mark.parametrize("script", [TRAINER_CASES, LIGHTNING_CASES], ids=lambda path: path.stem)
def test_unseeded_training_is_not_repeated_after_a_kill_in_the_code_that_follows(job, script):
    job.killed_after("trained", script, "plain")

    found = compare(job, [job.start(script, "plain").finish()], job.undisturbed(script, "plain"))

    assert found.steps_count == 0
    assert found.resumed.results == found.undisturbed.results


@slow
def test_split_by_python_s_unseeded_random_starts_over(job):
    job.stopped_after("step 5", TRAINER_CASES, "shuffled")

    assert len(job.start(TRAINER_CASES, "shuffled").finish().steps) == 15
    assert STARTED_OVER in job.status().warnings[0]


@slow
def test_unseeded_script_that_ran_to_its_end_trains_again(job):
    job.start(TRAINER_CASES, "plain").finish()

    assert len(job.start(TRAINER_CASES, "plain").finish().steps) == 15
    assert "cannot be told from a call that has finished" in job.status().warnings[0]


@slow
def test_training_that_a_callback_ended_early_is_not_continued(job):
    job.killed_after("trained", TRAINER_CASES, "own-stop")

    assert len(job.start(TRAINER_CASES, "own-stop").finish().steps) == 5
    assert "it ended early" in job.status().warnings[0]


@slow
def test_data_that_setup_loads_is_evidence(job):
    (job.folder / "source").write_text("1")
    first = job.stopped_after("step 5", LIGHTNING_CASES, "file")
    (job.folder / "source").write_text("2")

    attempts = [first, job.start(LIGHTNING_CASES, "file").finish()]

    assert len(attempts[1].steps) == 15
    assert "differs from the call that saved in datamodule." in job.status().warnings[0]


@slow
@pytest.mark.parametrize("avoids_links", ["", "1"], ids=["links", "copies"])
@pytest.mark.parametrize("name", ["lightning_best", "trainer_early_stop"])
def test_best_model_survives_a_script_that_empties_its_folder(job, name, avoids_links):
    script = PROGRAMS / f"{name}.py"
    job.variables[AVOIDS_LINKS] = avoids_links
    first = job.stopped_after("step 7", script)
    links_counts = {path.stat().st_nlink for path in job.folder.glob("out/**/*") if path.is_file()}
    for path in job.folder.glob("out/[!.]*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()

    second = job.start(script).finish()

    undisturbed = job.undisturbed(script)
    assert len(first.steps + second.steps) == len(undisturbed.steps)
    assert second.weights == undisturbed.weights != []
    assert job.status().warnings == ()
    assert links_counts == ({1} if avoids_links else {1, 2})


@slow
def test_training_starts_over_if_its_best_model_is_gone(job):
    job.stopped_after("step 5", LIGHTNING_CASES)
    shutil.rmtree(job.folder / "out" / "lightning_logs")
    for kept in job.folder.glob("out/.esnode/*/*/best-*"):
        kept.unlink()

    assert len(job.start(LIGHTNING_CASES).finish().steps) == 15
    assert "a training started over: its best checkpoint" in job.status().warnings[0]


@pytest.mark.parametrize("script", [LIGHTNING_CASES, PROGRAMS / "trainer_early_stop.py"])
def test_checkpoint_is_needed_until_the_training_ends(job, script):
    job.stopped_after("step 2", script)
    job.killed_after("step 5", script)
    assert has_unfinished_training(job.folder / "out", job.id)
    assert calls_in_progress(job) == [True]

    assert "resumed at step" in job.start(script).finish().output

    assert not has_unfinished_training(job.folder / "out", job.id)
    assert calls_in_progress(job) == [False]


def calls_in_progress(job):
    return [report.is_in_call for report in read_reports(job.report_folder).values()]


STUDY = """
import os, runpy, sys
from torch.optim.optimizer import register_optimizer_step_post_hook

def prune(*_):
    raise {error}

register_optimizer_step_post_hook(prune)
sys.path.insert(0, os.path.dirname({script!r}))
try:
    runpy.run_path({script!r}, run_name="__main__")
except {error}:
    print("pruned", flush=True)
"""


@pytest.mark.parametrize("error", ["ValueError", "SystemExit"])
@pytest.mark.parametrize("script", [LIGHTNING_CASES, PROGRAMS / "trainer_early_stop.py"])
def test_pruned_trial_is_no_killed_training(job, script, error):
    study = job.folder / script.name  # by this name, the fork server imports the framework
    study.write_text(STUDY.format(script=str(script), error=error))

    assert "pruned" in job.start(study).finish().output

    assert calls_in_progress(job) == [False]

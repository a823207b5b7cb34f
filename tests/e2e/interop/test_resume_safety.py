"""Tests training jobs whose saved state is missing, too large or cannot be restored.

Such a job must never report success without having trained, nor retry the same failed restore at
every restart.
"""

import contextlib
import json

import pytest

from tests.support.harness.training.differential import STARTED_OVER, Products, compare, run_stopped
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.three_way import RUNNER
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.peers, pytest.mark.slow, pytest.mark.xdist_group("safety")]

COLLECTOR = PROGRAMS / "lightning_collector.py"
FAILURES = PROGRAMS / "trainer_failures.py"
FALLBACK = "loads only the framework's checkpoint"
MEAN = 7.5
"""The mean of all rows that `lightning_collector.py` collects."""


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


def mean_of(job):
    return Products.of(job.folder).results["case"]["mean"]


def failing_attempt(job, failure, *command):
    job.variables["FAILURE"] = failure
    attempt = job.start(*command).finish(1)
    del job.variables["FAILURE"]
    return attempt


def test_collected_features_above_the_usual_limit_are_stored(job):
    found = run_stopped(job, ["step 10", "step 2"], COLLECTOR, "large")

    found.assert_identical()
    assert (mean_of(job), found.steps_count) == (MEAN, 16)
    assert [attempt.verdict for attempt in found.attempts[:2]] == ["exact", "exact"]


@pytest.mark.parametrize(
    ("feature", "reason"),
    [("huge", "size limit leaves out model.features"), ("iterator", "does not hold model.numbers")],
)
def test_training_starts_over_if_its_only_progress_cannot_be_stored(job, feature, reason):
    found = run_stopped(job, ["step 10"], COLLECTOR, feature)

    assert (mean_of(job), len(found.attempts[1].steps)) == (MEAN, 16)
    assert found.attempts[0].verdict == "starts_over"
    assert "after a stop, this training would start over" in found.attempts[0].output
    (warning,) = found.warnings
    assert warning.startswith(STARTED_OVER)
    assert reason in warning


def test_training_of_weights_continues_without_a_large_cache_and_says_so(job):
    found = run_stopped(job, ["step 10"], COLLECTOR, "large", "trained")

    assert (found.steps_count, found.attempts[0].verdict) == (16, "approximate")
    assert "size limit leaves out model.features" in found.attempts[0].output
    (warning,) = found.warnings
    assert "size limit left out model.features; the results are wrong if" in warning


def test_verdict_recovers_when_a_warm_up_ends(job):
    attempt = job.start(COLLECTOR, "iterator", "warm-up", pauses=("step 2", "step 4", "step 10"))
    attempt.wait_for("step 2")
    verdicts = [job.status().verdict]
    job.request(then_exit=False)
    attempt.release("step 2")
    attempt.wait_for("step 4")
    verdicts.append(job.status().verdict)
    attempt.release("step 4")
    attempt.wait_for("step 10")
    job.request("request2", then_exit=True)
    attempt.release("step 10")
    attempt.finish(143)

    assert [*verdicts, job.status().verdict] == ["approximate", "starts_over", "approximate"]
    assert len(job.start(COLLECTOR, "iterator", "warm-up").finish().steps) == 6


@pytest.mark.parametrize(("features", "steps_count"), [("saves", 16), ("saves buffer", 8)])
def test_script_s_checkpoint_is_used_only_if_it_holds_the_progress(job, features, steps_count):
    job.killed_after("step 10", COLLECTOR, *features.split())

    last = job.start(COLLECTOR, *features.split()).finish()

    assert (mean_of(job), len(last.steps)) == (MEAN, steps_count)


def test_collector_starts_over_if_its_state_file_is_gone(job):
    job.stopped_after("step 10", COLLECTOR)
    (file,) = job.folder.rglob("state-*.zip")
    file.unlink()

    assert len(job.start(COLLECTOR).finish().steps) == 16
    assert mean_of(job) == MEAN


def test_collector_does_not_succeed_if_its_stored_features_are_damaged(job):
    job.stopped_after("step 10", COLLECTOR)
    (file,) = job.folder.rglob("state-*.zip")
    file.write_bytes(file.read_bytes().replace(b"float32", b"damaged"))

    assert job.start(COLLECTOR).finish(1).steps == []
    assert len(job.start(COLLECTOR).finish().steps) == 16
    assert mean_of(job) == MEAN


@pytest.mark.parametrize(("failures_count", "steps_count"), [(1, 6), (2, 16)])
def test_state_that_is_the_training_is_never_dropped(job, failures_count, steps_count):
    job.stopped_after("step 10", COLLECTOR)
    for _ in range(failures_count):
        failing_attempt(job, "bug at step 11", COLLECTOR)

    last = job.start(COLLECTOR).finish()

    assert (mean_of(job), len(last.steps)) == (MEAN, steps_count)


@pytest.mark.parametrize("ranks_count", [1, 2])
def test_half_of_a_state_fails_only_one_attempt(job, ranks_count):
    job.ranks_count = ranks_count
    command = (RUNNER, str(PROGRAMS / "lightning_scored_rows.py"))
    job.stopped_after("step 5", *command)
    saved_step = job.status().saved_step

    failed = job.start(*command).finish(1)
    last = job.start(*command).finish()

    assert f"raised KeyError in its first step, so the next attempt {FALLBACK}" in failed.output
    assert len(last.steps) == 16 - saved_step
    assert job.status().verdict == "approximate"
    assert "the hook dropped model.baseline.share" in job.status().warnings[-1]
    assert len(list(job.folder.rglob("not-restored/state-*.zip"))) == ranks_count


@pytest.mark.parametrize(
    "failures",
    [
        ["gpu-memory at step 6"] * 2,
        ["lost-gpu at step 6"] * 2,
        ["bug at step 8"],
        ["bug at step 8", "bug at step 9"],
        ["bug at step 6"] * 2,  # the fallback fails too, so the state is not the cause
    ],
    ids=", ".join,
)
def test_error_with_another_cause_costs_no_exact_resume(job, failures):
    job.stopped_after("step 5", FAILURES)
    for failure in failures:
        failing_attempt(job, failure, FAILURES)

    found = compare(job, [*job.attempts, job.start(FAILURES).finish()], job.undisturbed(FAILURES))

    assert found.resumed.results == found.undisturbed.results, found.log
    assert job.status().verdict == "exact"


def test_kill_in_the_first_step_costs_no_exact_resume(job):
    attempts = [job.stopped_after("step 5", FAILURES), job.killed_after("step 1", FAILURES)]
    attempts.append(job.start(FAILURES).finish())

    compare(job, attempts, job.undisturbed(FAILURES)).assert_identical()


@pytest.mark.parametrize("failures", [["bug at step 6"], ["bug at step 8"] * 2], ids=", ".join)
def test_trainer_falls_back_after_an_error_in_the_first_step_or_a_repeated_one(job, failures):
    job.stopped_after("step 5", FAILURES)
    failed = [failing_attempt(job, failure, FAILURES) for failure in failures]

    assert len(job.start(FAILURES).finish().steps) == 7
    assert FALLBACK in failed[-1].output
    assert "the hook dropped model.scale" in job.status().warnings[-1]


@pytest.mark.parametrize(("prefix", "is_warned"), [("v", False), ("fold", True)])
def test_run_folder_that_counts_up_is_no_difference(job, prefix, is_warned):
    found = run_stopped(job, ["step 5"], PROGRAMS / "trainer_habits.py", prefix)

    assert json.loads((job.folder / "paths.json").read_text())["output"] == f"out/{prefix}1/weights"
    assert found.resumed.results == found.undisturbed.results
    assert bool(found.warnings) == is_warned

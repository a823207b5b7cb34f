"""A training job that was saved under release 0.10.0 resumes under this version."""

import contextlib
import json
import re

import pytest

from esnode.jobs.hook.esnode_hook import job_notes
from esnode.jobs.hook.esnode_hook.environment import hook_environment
from esnode.jobs.hook.esnode_hook.settings import read_settings
from tests.compat.release import install
from tests.support.harness.training.differential import INEXACT, STARTED_OVER, Products, compare
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.three_way import RUNNER, released_server
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.xdist_group("hook-0.10.0")]

TRAINER = PROGRAMS / "trainer_habits.py"
COLLECTOR = PROGRAMS / "lightning_collector.py"


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with (
        contextlib.closing(released_server(tmp_path_factory.mktemp("old"), "0.10.0")) as old,
        contextlib.closing(
            ForkServer(training_environment(), tmp_path_factory.mktemp("new"))
        ) as new,
    ):
        yield {"old": old, "new": new}


@pytest.fixture
def job(servers, tmp_path):
    """A job whose first attempt has the old hook."""
    with contextlib.closing(HookedJob(servers["old"], tmp_path)) as job:
        job.first_arguments = []
        yield job


@pytest.mark.parametrize(
    ("hooks", "script", "feature"),
    [
        ("old new", "trainer", "plain"),
        # Its vocabulary has another order at every start, so only the sorted hashes are equal.
        ("old new", "trainer", "unordered"),
        ("old new", "trainer", "empty-function"),
        ("old old new", "trainer", "dated"),
        ("old new", "lightning", "plain"),
        ("old old new", "lightning", "dated"),
    ],
)
def test_training_continues_under_the_new_hook(servers, job, hooks, script, feature):
    command = (PROGRAMS / f"{script}_habits.py", feature)
    *stopped, last = (servers[name] for name in hooks.split())
    attempts = []
    for server in stopped:
        job.server = server
        attempts.append(job.stopped_after("step 5", *command))
    job.server = last
    attempts.append(job.start(*command).finish())

    found = compare(job, attempts, job.undisturbed(*command))

    assert found.resumed.results == found.undisturbed.results, found.log
    assert (found.steps_count, found.warnings) == (12, ())


def test_old_hook_stores_only_the_files_that_these_tests_cover(job):
    job.stopped_after("step 5", PROGRAMS / "lightning_habits.py", "lazy-object")
    job.stopped_after("step 5", PROGRAMS / "lightning_habits.py", "lazy-object")

    files = (path for path in (job.folder / "out" / ".esnode").rglob("*") if path.is_file())

    assert {re.sub(r"-[-0-9a-f]+", "-N", path.name) for path in files} == {
        "began.json", "last.ckpt", "rank-N.pt", "resume.json", "state-N.0.zip", "status.json",
        "warnings.json",
    }  # fmt: skip


def test_old_record_has_the_sorted_hashes_and_the_new_hook_keeps_them(servers, job):
    def sorted_hashes():
        (record,) = job.folder.rglob("training-*/resume.json")
        return json.loads(record.read_text())["sorted_hashes"]

    job.stopped_after("step 5", TRAINER, "unordered")
    before = sorted_hashes()
    job.server = servers["new"]
    job.stopped_after("step 2", TRAINER, "unordered")

    assert before
    assert before.items() <= sorted_hashes().items()


def test_warnings_and_the_time_of_the_first_training_stay(servers, job):
    command = (PROGRAMS / "lightning_habits.py", "lazy-object")
    job.stopped_after("step 5", *command)
    job.stopped_after("step 2", *command)
    (warning,) = job.status().warnings
    began = next(job.folder.rglob("began.json")).read_text()
    job.server = servers["new"]

    job.start(*command).finish()

    assert warning.startswith(INEXACT)
    assert job.status().warnings[0] == warning
    assert next(job.folder.rglob("began.json")).read_text() == began


def test_stops_without_progress_are_still_counted(tmp_path):
    variables = hook_environment(
        hook_folder=tmp_path,
        checkpoint_folder=str(tmp_path / "out"),
        job_id="job1",
        attempt=1,
        request_file=None,
        python_path=None,
    )
    (source := tmp_path / "source").mkdir()
    install(source, "0.10.0").python(
        "-c",
        "from esnode._instrument.esnode_hook import job_notes, settings\n"
        f"job = settings.read_settings({variables!r})\n"
        "job_notes.begin(job); job_notes.record_stop(job, 2, ['/scratch/run'])",
    )

    settings = read_settings(variables)

    assert job_notes.stalls(settings) == 2
    assert list(map(str, job_notes.places(settings))) == ["/scratch/run"]


@pytest.mark.parametrize("script", ["trainer_habits.py", "lightning_habits.py"])
def test_finished_call_trains_no_step(servers, job, script):
    job.start(PROGRAMS / script, "plain").finish()
    weights = Products.of(job.folder).results["case"]["weights"]
    job.server = servers["new"]

    assert job.start(PROGRAMS / script, "plain").finish().steps == []
    assert Products.of(job.folder).results["case"]["weights"] == weights


@pytest.mark.parametrize(
    ("features", "stops", "steps_count"),
    [("small", [10], 6), ("large", [10], 16), ("large", [2, 8], 16), ("large trained", [10], 6)],
    ids=str,
)
def test_checkpoint_without_the_collected_features_is_not_used(
    servers, job, features, stops, steps_count
):
    for step in stops:
        job.stopped_after(f"step {step}", COLLECTOR, *features.split())
    job.server = servers["new"]

    last = job.start(COLLECTOR, *features.split()).finish()

    assert len(last.steps) == steps_count
    assert (STARTED_OVER in last.output) == (steps_count == 16)
    if "trained" not in features:
        assert Products.of(job.folder).results["case"]["mean"] == 7.5


@pytest.mark.parametrize(("features", "steps_count"), [("saves", 16), ("saves trained", 8)])
def test_script_s_checkpoint_is_used_only_with_trained_weights(servers, job, features, steps_count):
    job.killed_after("step 10", COLLECTOR, *features.split())
    job.server = servers["new"]

    assert len(job.start(COLLECTOR, *features.split()).finish().steps) == steps_count


def test_old_checkpoint_with_half_of_a_state_falls_back(servers, job):
    command = (RUNNER, str(PROGRAMS / "lightning_scored_rows.py"))
    job.stopped_after("step 5", *command)
    job.server = servers["new"]

    job.start(*command).finish(1)

    assert len(job.start(*command).finish().steps) == 11

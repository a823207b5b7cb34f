"""A training job that was saved under release 0.9.0 resumes under this version."""

import contextlib

import pytest

from tests.support.harness.training.differential import compare
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.three_way import released_server
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.xdist_group("hook-0.9.0")]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with (
        contextlib.closing(released_server(tmp_path_factory.mktemp("old"), "0.9.0")) as old,
        contextlib.closing(
            ForkServer(training_environment(), tmp_path_factory.mktemp("new"))
        ) as new,
    ):
        yield {"old": old, "new": new}


@pytest.mark.parametrize(
    ("hooks", "script", "feature"),
    [
        # The Trainer script's data set has two dictionaries of 20,000 items.
        ("old new", "trainer", "plain"),
        ("old new", "trainer", "empty-function"),
        ("old old new", "trainer", "dated"),
        ("old new", "lightning", "plain"),
        ("old old new", "lightning", "dated"),
    ],
)
def test_training_continues_under_the_new_hook(servers, tmp_path, hooks, script, feature):
    command = (PROGRAMS / f"{script}_habits.py", feature)
    *stopped, last = (servers[name] for name in hooks.split())
    with contextlib.closing(HookedJob(last, tmp_path)) as job:
        job.first_arguments = []
        attempts = []
        for server in stopped:
            job.server = server
            attempts.append(job.stopped_after("step 5", *command))
        job.server = last
        attempts.append(job.start(*command).finish())

        found = compare(job, attempts, job.undisturbed(*command))

    assert found.resumed.results == found.undisturbed.results, found.log
    assert found.steps_count == 12

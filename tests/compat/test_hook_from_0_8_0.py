"""A training job that was saved under release 0.8.0 resumes under this version."""

import contextlib

import pytest

from tests.support.builders.stateful_scripts import StatefulScript
from tests.support.harness.training.hooked_jobs import ForkServer
from tests.support.harness.training.three_way import SAME, Trial, released_server
from tests.support.harness.training.training_programs import training_environment

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.xdist_group("hook-0.8.0"),
    pytest.mark.parametrize("framework", ["transformers", "lightning"]),
]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    with contextlib.closing(released_server(tmp_path_factory.mktemp("old"), "0.8.0")) as server:
        yield server


@pytest.fixture(scope="module")
def new(tmp_path_factory):
    folder = tmp_path_factory.mktemp("new")
    with contextlib.closing(ForkServer(training_environment(), folder)) as server:
        yield server


def trial_of(server, folder, framework, features):
    script = StatefulScript(dict.fromkeys(features.split(), "init"), framework)
    return Trial(server, folder, script.stop, script.write(folder / "script.py"))


@pytest.mark.parametrize(
    "features", ["noise phase frozen", "teacher nested_views flat session", "rebound"]
)
def test_saved_state_resumes_after_the_upgrade(tmp_path, old, new, framework, features):
    resume = trial_of(new, tmp_path, framework, features).by_hook(saving=old)

    assert resume.outcome == SAME, resume.log
    assert "resumed at step 4" in resume.log
    assert "warning" not in resume.log

"""The last release's training hook and the present one work together, for a rolling upgrade."""

import contextlib
import shlex

import pytest

from tests.compat.release import LAST_RELEASE
from tests.support.harness.training.differential import compare
from tests.support.harness.training.hooked_jobs import Attempt, ForkServer, HookedJob
from tests.support.harness.training.three_way import released_server
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.xdist_group("last-hook")]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with (
        contextlib.closing(released_server(tmp_path_factory.mktemp("old"), LAST_RELEASE)) as old,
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


@pytest.mark.parametrize("script", ["trainer", "lightning"])
def test_training_continues_after_a_rollback(servers, job, script):
    command = (PROGRAMS / f"{script}_habits.py", "plain")
    job.server = servers["new"]
    attempts = [job.stopped_after("step 5", *command)]
    job.server = servers["old"]
    attempts.append(job.start(*command).finish())

    found = compare(job, attempts, job.undisturbed(*command))

    assert found.resumed.results == found.undisturbed.results, found.log
    assert (found.steps_count, found.warnings) == (12, ())


@pytest.mark.parametrize(("hooks", "script"), [("old new", "trainer"), ("new old", "lightning")])
def test_ranks_with_different_hooks_save_and_resume_together(servers, job, hooks, script):
    """The nodes of a job may have different versions during a rolling upgrade."""
    training = training_environment()
    first, second = (shlex.quote(str(servers[name].hook_folder)) for name in hooks.split())
    choice = f'export PYTHONPATH={first}; [ "$RANK" = 0 ] || PYTHONPATH={second}; exec python "$@"'
    program = PROGRAMS / ("trainer.py" if script == "trainer" else "lightning_fit.py")
    torchrun = training.command("torchrun", program, "--workers=0")

    class MixedRanks:
        hook_folder = job.folder / "no-hook"

        def start(self, attempt: Attempt, _, folder, variables):
            command = [*torchrun[:-2], "--no-python", "sh", "-c", choice, "sh", *torchrun[-2:]]
            attempt.spawn(command, folder, training.variables | variables)

    job.server = MixedRanks()
    stopped = job.start(program, pauses=("step 5",))
    stopped.wait_for("step 5")
    job.request(then_exit=True)
    stopped.release("step 5")
    attempts = [stopped.finish(None), job.start(program).finish()]

    assert attempts[0].steps + attempts[1].steps == list(range(1, 21))
    assert "resumed at step" in attempts[1].output
    assert not any("stands aside" in attempt.output for attempt in attempts)

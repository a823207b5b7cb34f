"""Tests that what release 0.6.0 has started or stored still works after an upgrade.

This covers training jobs, container jobs, the measured speeds of jobs, and the file that says which
budget each peer has confirmed.
"""

import contextlib
import json
import sys
import tempfile
from pathlib import Path

import pytest

from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.third_party.container_engine import IMAGE, container_engine
from tests.support.harness.training.hooked_jobs import ForkServer, HookedJob
from tests.support.harness.training.paced_training import REPORTED_STEPS
from tests.support.harness.training.training_programs import (
    LIGHTNING,
    LOOP_COUNTER,
    PROGRAMS,
    TRAINER,
    printed_steps,
    training_environment,
)

pytestmark = pytest.mark.process
slow = pytest.mark.slow


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return install(tmp_path_factory.mktemp("release"), "0.6.0")


@pytest.fixture
def rack(tmp_path, release):
    with contextlib.ExitStack() as stack:
        rack = UpgradingRack(tmp_path, stack, release)
        rack.names = (ONE, TWO)
        rack.form()
        yield rack


def until(condition, why):
    wait_until(condition, seconds=60, why=why)


def submit(rack, *words):
    return json.loads(rack.run("job", "submit", "--json", *words))["id"]


@pytest.mark.slow
def test_running_instrumented_job_saves_and_resumes_after_an_upgrade(rack):
    (pauses := rack.folder / "pauses").mkdir()
    (pauses / "step 5").touch()
    options = ("--instrument", "--checkpoint=out", f"--workdir={rack.folder}")
    job = submit(
        rack, *options, f"--env=PAUSE_FOLDER={pauses}", "--", sys.executable, str(LOOP_COUNTER)
    )

    def steps():
        return printed_steps(rack.run("job", "logs", job, "--tail", "all"))

    def stop_at(step):
        rack.run("job", "stop", job, "--no-wait")
        until((rack.state_dir(ONE) / "jobs" / job / "hook-request.json").exists, "the request")
        (pauses / f"step {step}").unlink()
        until(lambda: rack.job(ONE, job)["state"] == "stopped", "the stop")
        assert rack.job(ONE, job)["progress_lost"] is None

    until(lambda: 5 in steps(), "the hook of 0.6.0 runs")
    rack.upgrade(ONE)
    stop_at(5)
    rack.run("job", "resume", job)

    until(lambda: rack.job(ONE, job)["state"] == "succeeded", "the end")
    assert steps() == list(range(1, 21))


@slow
def test_container_of_a_running_job_is_stopped_after_an_upgrade(rack):
    with tempfile.TemporaryDirectory() as folder, container_engine(Path(folder)) as engine:
        variables = [f"--env={name}={value}" for name, value in engine.variables.items()]
        command = ("docker", "run", "--network=none", "--rm", IMAGE, "sleep", "3600")
        job = submit(rack, *variables, "--", *command)
        until(engine.running, "the container")
        containers = engine.running()

        rack.upgrade(ONE)

        assert (engine.running(), rack.job(ONE, job)["attempt"]) == (containers, 1)
        rack.run("job", "cancel", job)
        until(lambda: rack.job(ONE, job)["phase"] == "ended", "the end")
        assert engine.running() == []


@slow
def test_learned_speed_survives_an_upgrade(rack):
    job = submit(rack, "--gpus=1", "--instrument", "--", sys.executable, str(REPORTED_STEPS))
    speeds = rack.state_dir(ONE) / "job-speeds.json"
    wait_until(lambda: "per_second" in speeds.read_text(), seconds=240, why="a stored speed")
    rack.run("job", "cancel", job)
    until(lambda: rack.job(ONE, job)["phase"] == "ended", "the end")

    rack.upgrade(ONE)

    stored = json.loads(speeds.read_text())
    other = submit(rack, "--gpus=1", "--instrument", "--", sys.executable, str(REPORTED_STEPS), "2")
    wait_until(lambda: other in speeds.read_text(), seconds=240, why="the next write")
    assert _leaves(stored) <= _leaves(json.loads(speeds.read_text()))


def _leaves(value, path=()):
    if isinstance(value, dict | list):
        items = value.items() if isinstance(value, dict) else enumerate(value)
        return {leaf for key, item in items for leaf in _leaves(item, (*path, key))}
    return {(path, value)}


@slow
def test_stored_confirmations_keep_the_cap_while_a_member_stays_off(rack):
    """A node stores that its peer has confirmed a lowered budget, and the peer is then switched
    off.

    After an upgrade, the node keeps its cap. Without the stored confirmation, it would have to
    assume that the peer still follows the earlier, higher budget.
    """
    rack.create_budget()
    lower = round(0.85 * rack.budget_watts)
    rack.run("power", "budget", "set", "r01", str(lower), "--yes", "--wait=50s")
    stored = rack.state_dir(ONE) / "power" / "confirmed-budgets.json"

    def are_confirmed():
        (sequences,) = json.loads(stored.read_text())["sequences"].values()
        return len(sequences) == 2 and len(set(sequences.values())) == 1

    until(are_confirmed, "both confirmations are stored")
    before = stored.read_text()
    rack.agents[TWO].end()
    cap = rack.cap(ONE)

    rack.upgrade(ONE)

    until(lambda: (rack.cap(ONE) or 0) >= cap, "the earlier cap")
    assert json.loads(stored.read_text())["sequences"] == json.loads(before)["sequences"]


@pytest.fixture(scope="module")
def servers(tmp_path_factory, release):
    """Yield two servers that run training scripts.

    One uses the old release's code for saving and resuming, and the other uses the current code.
    """
    old_hook = tmp_path_factory.mktemp("old-hook")
    release.python("-m", "esnode", "instrument", "--install", str(old_hook))
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(
                contextlib.closing(ForkServer(training_environment(), folder, hook))
            )
            for folder, hook in [(old_hook, old_hook), (tmp_path_factory.mktemp("new"), None)]
        ]


@slow
@pytest.mark.parametrize("script", [TRAINER, LIGHTNING], ids=lambda script: script.stem)
def test_single_training_resumes_after_an_upgrade(tmp_path, servers, script):
    with contextlib.closing(HookedJob(servers[0], tmp_path)) as job:
        first = job.stopped_after("step 7", script)
        job.server = servers[1]

        second = job.stopped_after("step 9", script)
        last = job.start(script).finish()

        assert first.steps + second.steps + last.steps == list(range(1, 21))
        assert last.weights == job.undisturbed(script).weights
        assert "esnode 0.6.0 saved the checkpoint" in job.status().warnings[0]


@slow
def test_comprehension_on_the_line_of_the_call_does_not_prevent_a_resume(tmp_path, servers):
    script = PROGRAMS / "trainer_comprehension.py"
    with contextlib.closing(HookedJob(servers[0], tmp_path)) as job:
        job.stopped_after("step 7", script)
        job.server = servers[1]

        assert job.start(script).finish().steps == list(range(8, 21))


@slow
def test_fold_that_0_6_0_saved_starts_over(tmp_path, servers):
    script = PROGRAMS / "trainer_folds.py"
    with contextlib.closing(HookedJob(servers[0], tmp_path)) as job:
        job.stopped_after("step 3", script)
        job.server = servers[1]

        assert job.start(script).finish().steps == [1, 2, 3, 4, 5, 6] * 3
        assert "did not record which call it belongs to" in job.status().warnings[0]

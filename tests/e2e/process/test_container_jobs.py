"""esnode manages a job's container, on a real engine and through the real clients."""

import json
import re
import signal
import tempfile
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from esnode.jobs.process.adapters import StartRefused
from esnode.jobs.process.local import LocalProcesses
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_processes import GIVEN, NOBODY, bench
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.third_party.container_engine import IMAGE, container_engine

pytestmark = pytest.mark.process
ONE, TWO = "gpu-01", "gpu-02"
RUN = ("run", "--network=none")
FOREVER = 'echo "started on $NVIDIA_VISIBLE_DEVICES"; while sleep 1; do :; done'


@pytest.fixture(scope="module")
def engine():
    with tempfile.TemporaryDirectory() as folder, container_engine(Path(folder)) as engine:
        yield engine


@pytest.fixture
def jobs(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        yield jobs


def start(jobs, engine, *options, client="docker", script=FOREVER, **fields):
    command = (client, *RUN, *options, IMAGE, "sh", "-c", script)
    job = jobs.start(*command, environment=engine.variables, **fields)
    jobs.wait_for_output(job, "started")
    return job


@contextmanager
def watched(engine):
    """Yield a list that collects the running containers every half second, until the block ends."""
    listings, is_done = [], threading.Event()

    def watch():
        while not is_done.wait(0.5):
            listings.append(engine.running())

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield listings
    finally:
        is_done.set()
        thread.join()


@pytest.mark.slow
def test_container_is_preempted_migrated_and_cancelled_and_never_runs_twice(tmp_path, engine):
    flags = ("--control-preemption=enforce", "--control-settle=1s", "--jobs-to-peers=false")
    variables = [f"--env={name}={value}" for name, value in engine.variables.items()]

    def wait_for_starts(count):
        def starts():
            return re.findall(r"started on (\S+)", rack.run("job", "logs", "box", "--tail", "all"))

        wait_until(lambda: len(starts()) == count, seconds=180, why=f"start {count}")
        return starts()

    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, flags)
        rack.form()
        listings = stack.enter_context(watched(engine))
        options = ("--json", "--name=box", "--gpus=1", "--preemptible", *variables)
        command = ("docker", *RUN, "--rm", "--gpus", "all", IMAGE, "sh", "-c", FOREVER)
        job = json.loads(rack.run("job", "submit", *options, "--", *command))["id"]
        assert wait_for_starts(1) == rack.job(ONE, job)["gpus"]

        rack.run("job", "submit", "--gpus=2", "--priority=9", "--wait", "--", "true")
        wait_for_starts(2)
        rack.agents[ONE].end(signal.SIGKILL)
        rack.start(ONE)
        wait_until(lambda: rack.sees_all(ONE), seconds=120, why="the agent has rejoined")
        rack.run("job", "migrate", "box", "--to", TWO)
        assert wait_for_starts(3)[2:] == rack.job(TWO, job)["gpus"]
        rack.run("job", "cancel", "box")
        wait_until(lambda: rack.job(TWO, job)["phase"] == "ended", seconds=120, why="the end")

        assert engine.running() == []
        assert max(map(len, listings)) == 1


@pytest.mark.parametrize("client", ["docker", "podman"])
def test_detached_named_container_ends_with_its_job_and_frees_its_name(jobs, engine, client):
    engine.docker(*RUN, "-d", "--name", f"other-{client}", IMAGE, "sleep", "600")
    job = start(jobs, engine, "-dit", "--name", client, client=client)

    for is_restart in (False, True):
        if is_restart:
            jobs.adapter.start(job, GIVEN)
        wait_until(lambda: client in engine.running(), seconds=120, why="the container runs")
        assert jobs.look(job).is_running
        jobs.adapter.stop(job)
        jobs.wait_for_end(job, seconds=120)
        assert engine.running() == [f"other-{client}"]
    engine.docker("kill", f"other-{client}")


def test_name_of_another_container_fails_the_job_and_spares_that_container(jobs, engine):
    # Not `--rm`: Podman's kill then fails if the container is removed before it sees the exit.
    engine.docker(*RUN, "-d", "--name", "taken", IMAGE, "sleep", "600")

    job = jobs.start("docker", *RUN, "--name=taken", IMAGE, "env", environment=engine.variables)

    assert jobs.wait_for_end(job, seconds=120).exit_code == 125
    assert engine.running() == ["taken"]
    engine.docker("kill", "taken")


def test_job_waits_for_a_silent_engine_also_after_an_agent_restart(jobs, engine):
    job = start(jobs, engine, "--rm")

    with engine.unreachable():
        jobs.adapter.kill(job)
        jobs.wait_for_phase(job, "ended")
        jobs.adapter = LocalProcesses(jobs.folder, jobs.groups)
        status = jobs.look(job)
        assert not status.is_ended
        assert "may still run; the engine does not answer" in status.error
        assert jobs.adapter.why_not_dead(job)
    assert engine.running() == [f"esnode-{job.id}"]

    jobs.wait_for_end(job, seconds=120)
    assert engine.running() == []


def test_container_of_a_job_that_another_node_owns_is_killed_at_start_up(jobs, engine):
    job = start(jobs, engine, "--rm")

    lines = LocalProcesses(jobs.folder, jobs.groups).sweep({job.id: job.epoch + 1})

    assert any("killed the container" in line for line in lines)
    wait_until(lambda: not engine.running(), seconds=60, why="the container's end")


def test_checkpoint_signal_reaches_the_saver_below_a_wrapper(jobs, engine, tmp_path):
    saver = "trap 'touch /out/checkpoint_ready' USR1; echo started; while sleep 0.1; do :; done"
    job = start(
        *(jobs, engine, "--rm", f"--volume={tmp_path}:/out"),
        script=f'sh -c "{saver}"; echo over',
        workdir=str(tmp_path),
        checkpoint={"class": "app"},
    )

    def commands():
        paths = (Path(f"/proc/{pid}/cmdline") for pid in jobs.look(job).pids)
        return [path.read_text() for path in paths]

    wait_until(
        lambda: any(command.startswith("sh\0-c\0trap") for command in commands()),
        seconds=120,
        why="the container's processes count as the job's",
    )
    jobs.adapter.checkpoint(job)

    wait_until((tmp_path / "checkpoint_ready").exists, seconds=120, why="the save")
    assert jobs.adapter.is_saved(job)


def test_wrapper_in_a_container_runs_only_its_trap_after_a_save(jobs, engine, tmp_path):
    saver = "trap 'touch /out/last.pt; exit' USR1; echo started; while sleep 0.1; do :; done"
    job = start(
        *(jobs, engine, "--rm", f"--volume={tmp_path}:/out"),
        script=f"trap 'echo trapped; exit' TERM; sh -c \"{saver}\"; echo published",
        workdir=str(tmp_path),
        checkpoint={"class": "app"},
    )

    def saves_on_request():
        jobs.adapter.saved_at_unix_seconds(job)
        return jobs.look(job).saves_on_request

    wait_until(saves_on_request, seconds=120, why="the container's processes are found")
    jobs.adapter.checkpoint(job)
    wait_until(lambda: jobs.adapter.is_saved(job), seconds=120, why="the save")
    jobs.adapter.stop(job)

    assert jobs.wait_for_end(job, seconds=120).checkpoint.is_saved
    assert jobs.output(job).split() == ["started", "trapped"]


def test_user_without_access_to_the_engine_gets_none(jobs, engine):
    with pytest.raises(StartRefused, match=r"(?i)permission denied"):
        jobs.start("docker", *RUN, IMAGE, "env", environment=engine.variables, uid=NOBODY)
    assert engine.running() == []

"""When a fan fails, a real agent migrates the job once, even if killed. A pause prevents that."""

import json
import signal

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.jobs.job_agents import end_all, jobs, state, submit, wait_for

pytestmark = pytest.mark.process

FLAGS = ("--hardware=simulated:h100x8", "--control-thermal=enforce", "--control-settle=1s")
SAVING = "trap 'touch saved' USR1; echo begun >> {place}/begun; while true; do sleep 0.1; done"
MOVABLE = (
    "devices: {gpu: 1}\npreemptible: true\n"
    "checkpoint: {class: app, signal: USR1, ready: saved, timeout: 5s}\n"
)


@pytest.fixture
def place(tmp_path):
    yield tmp_path
    end_all(tmp_path / "agent-state")


def esnode(agent, *words: str) -> str:
    return run_esnode(agent.state_dir.parent, f"--state-dir={agent.state_dir}", *words).stdout


def gpu_of(agent, job: str) -> str:
    return ",".join(jobs(agent)[job]["gpus"])


def held_watts(agent) -> dict[str, int]:
    document = json.loads(esnode(agent, "control", "status", "--json"))
    return {one["gpu"]: one["in_force_watts"] for one in document["held_limits"]}


@pytest.mark.slow
def test_fan_failure_lowers_power_and_migrates_once_despite_agent_kill(place):
    with running_agent(place, *FLAGS) as agent:
        job = submit(agent, SAVING.format(place=place), MOVABLE)
        wait_for(agent, job, "running")
        hot = gpu_of(agent, job)
        esnode(agent, "simulated", "heat", hot, "--cooling-ratio", "0.1")

        wait_until(lambda: gpu_of(agent, job) not in ("", hot), seconds=90, why="another GPU")
        wait_for(agent, job, "running")
        cool = gpu_of(agent, job)
        wait_until(lambda: held_watts(agent).get(hot, 700) < 700, seconds=30, why="less power")
        agent.end(signal.SIGKILL)

    with running_agent(place, *FLAGS) as agent:
        wait_for(agent, job, "running")
        wait_until(lambda: held_watts(agent).get(hot, 700) < 700, seconds=30, why="still held")
        second = submit(agent, "sleep 600", "devices: {gpu: 7}\n")
        wait_until(lambda: jobs(agent)[second]["waits"], seconds=30, why="no place on the hot one")
        output = esnode(agent, "why", hot) + esnode(agent, "why", job)

        assert gpu_of(agent, job) == cool
        assert state(agent, second) == "queued"
        assert (place / "begun").read_text() == "begun\nbegun\n"
        assert jobs(agent)[job]["requeues"] == 1
        for rule in ("no-new-work", "less-power", "drain", "stop"):
            assert f"by rule {rule}" in output
        assert "intact" in esnode(agent, "audit", "verify")


def test_pause_prevents_thermal_migration(place):
    with running_agent(place, *FLAGS) as agent:
        job = submit(agent, "sleep 600", "devices: {gpu: 1}\npreemptible: true\nidempotent: true\n")
        wait_for(agent, job, "running")
        hot = gpu_of(agent, job)
        esnode(agent, "control", "pause", "thermal", "--reason", "a test")
        esnode(agent, "simulated", "heat", hot, "--cooling-ratio", "0.1")

        wait_until(
            lambda: "paused: paused by 'root': a test" in esnode(agent, "control", "plan"),
            seconds=60,
            why="what would be done",
        )
        assert gpu_of(agent, job) == hot
        assert held_watts(agent) == {}

"""A GPU gets its next job as soon as the last one's processes are gone.

The supervisor still waits before it calls an exit the job's own. The tests suspend it during that
wait, so that no bound depends on the machine's speed.
"""

import json
import os
import signal

import pytest

from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.jobs.job_agents import (
    end_all,
    folder_of,
    jobs,
    output,
    submit,
    supervisor_pid,
    wait_for,
)
from tests.support.harness.jobs.job_processes import bench

pytestmark = pytest.mark.process

GPU = "devices: {gpu: 1}\nidempotent: true\n"
EXITS_ON_REQUEST = "sleep 2; echo ready; until [ -e end ]; do sleep 0.05; done"


@pytest.fixture
def agent(tmp_path):
    try:
        with running_agent(tmp_path, "--hardware=simulated:h100x1") as agent:
            yield agent
    finally:
        end_all(tmp_path / "agent-state")


def is_settling(folder):
    return json.loads((folder / "state.json").read_text()).get("is_settling", False)


@pytest.mark.parametrize(("is_shutdown", "state"), [(False, "succeeded"), (True, "queued")])
def test_next_job_starts_before_the_last_ones_result_is_settled(agent, is_shutdown, state):
    first = submit(agent, EXITS_ON_REQUEST, GPU)
    wait_until(lambda: "ready" in output(agent, first), seconds=60, why="the first job runs")
    second = submit(agent, "sleep 600", GPU)
    supervisor = supervisor_pid(agent, first)

    (folder_of(agent, first) / "work/end").touch()
    wait_until(lambda: is_settling(folder_of(agent, first)), seconds=30, why="the exit")
    os.kill(supervisor, signal.SIGSTOP)
    wait_for(agent, second, "running")
    settling = jobs(agent)[first]
    listed = agent.get("/v1/cluster/jobs?standalone=1").json()["jobs"]
    if is_shutdown:
        os.kill(supervisor, signal.SIGTERM)
    os.kill(supervisor, signal.SIGCONT)

    assert (settling["state"], settling["power_watts"]) == ("running", None)
    (row,) = [row for row in listed if row["id"] == first]
    assert row["why"].startswith("the command has exited")
    assert (row["power_watts"], row["speed_ratio"]) == (None, None)
    events = agent.get("/v1/cluster/events").json()["events"]
    assert "started: GPU 0" in [event["reason"] for event in events]
    wait_for(agent, first, state)
    assert "left running" not in jobs(agent)[first]["reason"]
    assert jobs(agent)[second]["state"] == "running"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("exit 3", True),
        ("kill -TERM $$", False),
        ("kill -HUP $$", False),
    ],
)
def test_death_by_a_shutdown_signal_keeps_the_gpus(tmp_path, script, expected):
    with bench(tmp_path / "jobs") as supervised:
        job = supervised.bash(script)
        supervised.wait_for_end(job)

        assert is_settling(tmp_path / "jobs" / job.id) is expected

"""Each of a hundred short jobs runs once and none is lost, although the agent is killed."""

import json
import signal
from pathlib import Path

import pytest

from esnode.client import request_document, socket_endpoint
from tests.support.harness.agent.agents import AgentProcess, running_agent, wait_until
from tests.support.harness.jobs.job_agents import end_all, jobs

pytestmark = pytest.mark.process

HARDWARE = "--hardware=simulated:h100x4"
COUNT = 100
ACCEPTED_STATES = ("succeeded", "interrupted")
"""The accepted final states.

A kill within a few milliseconds of a start can leave it unknown whether the job began. That job is
reported as interrupted, and does not run again.
"""


def submit_all(agent: AgentProcess, place: Path) -> list[str]:
    endpoint = socket_endpoint(agent.state_dir / "agent.sock")
    ids = []
    for number in range(COUNT):
        spec = {
            "name": f"short-{number}",
            "command": ["sh", "-c", f"echo {number} $CUDA_VISIBLE_DEVICES >> {place}/begun"],
            "devices": {"gpu": number % 3},
        }
        made = request_document(endpoint, "/v1/jobs", schema="esnode.job/", order={"spec": spec})
        ids.append(made["id"])
    return ids


def ended_count(agent: AgentProcess) -> int:
    return sum(one["state"] in ACCEPTED_STATES for one in jobs(agent).values())


@pytest.mark.slow
def test_a_hundred_short_jobs_run_once_each_though_the_agent_is_killed(tmp_path: Path) -> None:
    try:
        with running_agent(tmp_path, HARDWARE) as agent:
            ids = submit_all(agent, tmp_path)
            wait_until(lambda: ended_count(agent) >= COUNT // 4, seconds=60, why="the first")
            agent.end(signal.SIGKILL)
        with running_agent(tmp_path, HARDWARE) as agent:
            wait_until(lambda: ended_count(agent) == COUNT, seconds=120, why="all of them")
            states = {job: one["state"] for job, one in jobs(agent).items()}
    finally:
        end_all(tmp_path / "agent-state")

    begun = [line.split() for line in (tmp_path / "begun").read_text().splitlines()]
    numbers = [int(number) for number, *_ in begun]
    succeeded = [number for number, job in enumerate(ids) if states[job] == "succeeded"]
    assert sorted(states) == sorted(ids)
    assert len(set(numbers)) == len(numbers), "one ran twice"
    assert set(succeeded) <= set(numbers)
    assert len(succeeded) >= COUNT - 4, json.dumps(states)
    assert all(
        len("".join(gpus).split(",")) == number % 3
        for number, gpus in ((int(number), gpus) for number, *gpus in begun)
        if number % 3
    )

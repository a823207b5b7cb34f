"""A job that no node can run is refused when it is submitted.

A waiting job shows why it cannot start.
"""

import json
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.job_agents import job_command
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"


@pytest.mark.slow
def test_impossible_jobs_are_refused_or_give_the_cluster_wide_reason(tmp_path: Path) -> None:
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.form()
        agent = rack.agents[ONE]

        def listed(name: str) -> dict[str, str]:
            jobs = agent.get("/v1/cluster/jobs?all=1").json()["jobs"]
            return next((job for job in jobs if job["name"] == name), {"why": "", "state": ""})

        everywhere = f"no node can run the job: {ONE}, {TWO}, {THREE}: "
        for words, reason in (
            ("--gpus 4 -- true", f"{everywhere}needs 4 GPUs on one node, but the node has 2"),
            ("--node n9 -- true", "no node can run the job: unknown node n9"),
            ("-- no-such-program", f"{everywhere}'no-such-program' is not installed"),
        ):
            assert reason in job_command(agent, "submit", *words.split(), code=1)
        assert agent.get("/v1/jobs").json()["jobs"] == []

        job_command(agent, "submit", "--force", "--name=big", "--gpus=4", "--", "true")
        wait_until(lambda: everywhere in listed("big")["why"], seconds=60, why="the reason")
        assert everywhere in job_command(agent, "explain", "big")
        assert "is cancelled" in job_command(agent, "cancel", "big")

        job_command(agent, "submit", f"--node={TWO}", "--time=1s", "--", "sleep", "600")
        wait_until(lambda: listed("sleep")["state"] == "stopped", seconds=60, why="the time limit")
        assert listed("sleep")["node_name"] == TWO
        assert "time limit of 0:00:01 reached" in listed("sleep")["why"]

        rack.agents[THREE].end(signal.SIGKILL)
        printed = job_command(agent, "submit", "--gpus=4", "--", "true")
        assert "warning: no responding node can run the job" in printed
        assert f"{THREE}: unknown" in printed
        assert json.loads(job_command(agent, "show", "true", "--json"))["state"] == "queued"

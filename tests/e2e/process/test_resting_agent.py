"""A real agent that only monitors rests between readings, and still serves and starts a job."""

import pytest

from esnode.cli.demo.cluster import end_jobs
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until

pytestmark = pytest.mark.process

HOST_CHECKS_OFF = ("--enable-disk=false", "--enable-network=false", "--enable-memory=false")
"""Flags that disable the host's checks, since a warning about its load would keep
the agent awake.
"""


@pytest.mark.slow
def test_resting_agent_is_live_and_a_job_wakes_it(tmp_path):
    with running_agent(tmp_path, "--hardware=simulated:h100x2", *HOST_CHECKS_OFF) as agent:

        def tick_age_seconds():
            answer = agent.get("/healthz")
            return answer.status == 200 and answer.json()["tick_age_seconds"]

        wait_until(lambda: tick_age_seconds() > 4, seconds=240, why="the agent rests")
        try:
            submit = ("job", "submit", f"--state-dir={agent.state_dir}", "--gpus=1", "--", "true")
            assert run_esnode(tmp_path, *submit).returncode == 0
            wait_until(
                lambda: agent.get("/v1/jobs").json()["jobs"][0]["state"] == "succeeded",
                seconds=60,
                why="the job",
            )
        finally:
            end_jobs(agent.state_dir)

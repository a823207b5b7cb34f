"""A job that fits the free GPUs starts, even if it is submitted behind a long queue."""

import httpx
import pytest

from esnode.jobs.manager import LONG_QUEUE_COUNT
from tests.support.harness.agent.agents import running_agent
from tests.support.harness.jobs.job_agents import submit, wait_for

pytestmark = pytest.mark.process


@pytest.mark.slow
def test_a_job_that_fits_starts_behind_a_long_queue(tmp_path):
    spec = {"name": "blocked", "command": ["true"], "devices": {"gpu": 8}}
    with running_agent(tmp_path, "--hardware=simulated:h100x2") as agent:
        transport = httpx.HTTPTransport(uds=str(next(agent.state_dir.glob("*.sock"))))
        with httpx.Client(transport=transport, base_url="http://localhost", timeout=30) as client:
            for _ in range(LONG_QUEUE_COUNT + 50):
                client.post("/v1/jobs", json={"spec": spec}).raise_for_status()

        job = submit(agent, "true", "devices: {gpu: 1}\n")

        wait_for(agent, job, "succeeded", seconds=60)

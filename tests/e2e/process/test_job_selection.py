"""The agent describes only the jobs that a command asks about, whatever its history."""

import pytest

from tests.support.harness.agent.agents import running_agent
from tests.support.harness.jobs.job_agents import end_all, job_command, submit, wait_for

pytestmark = pytest.mark.process


def test_listings_select_by_whole_name_or_part_of_an_id(tmp_path):
    def ids(path):
        return {job["id"] for job in agent.get(path).json()["jobs"]}

    try:
        with running_agent(tmp_path, "--hardware=simulated:h100x1") as agent:
            first, second = submit(agent, "true"), submit(agent, "exit 3")
            wait_for(agent, first, "succeeded")
            wait_for(agent, second, "failed")

            assert ids("/v1/jobs?job=WORK") == {first, second}
            assert ids("/v1/jobs?job=wor") == set()
            assert ids(f"/v1/jobs?job={first[-8:]}") == {first}
            assert ids(f"/v1/cluster/jobs?standalone=1&all=1&job={second}") == {second}
            waited = job_command(agent, "wait", "w*", code=1)
            assert f"work ({second}): failed" in waited
            assert "1 succeeded, 1 failed" in waited
    finally:
        end_all(tmp_path / "agent-state")

"""After a rollback, a real agent spares a running job whose records it cannot read."""

import pytest

from tests.support.builders.later_records import append_records, later_record, upgrade_again
from tests.support.harness.agent.agents import running_agent
from tests.support.harness.jobs.job_agents import (
    end_all,
    is_alive,
    job_command,
    main_pid,
    state,
    submit,
    wait_for,
)

pytestmark = pytest.mark.process

HARDWARE = "--hardware=simulated:h100x2"


@pytest.fixture
def rolled_back(tmp_path):
    """Yield a running job with an unknown record, and its process."""
    try:
        with running_agent(tmp_path, HARDWARE) as agent:
            job = submit(agent, "sleep 600", "devices: {gpu: 1}")
            pid = main_pid(agent, job)
            agent.end()
        append_records(agent.state_dir, later_record(job))
        yield job, pid
    finally:
        end_all(tmp_path / "agent-state")


def test_attempt_keeps_running_until_the_next_upgrade_adopts_it(tmp_path, rolled_back):
    job, pid = rolled_back
    with running_agent(tmp_path, HARDWARE) as agent:
        wait_for(agent, submit(agent, "true", "devices: {gpu: 1}"), "succeeded")
        assert state(agent, job) == "unreadable"
        assert 'esnode_jobs{state="unreadable"} 1' in agent.get("/metrics").text
        agent.end()
    upgrade_again(agent.state_dir)

    with running_agent(tmp_path, HARDWARE) as agent:
        wait_for(agent, job, "running")
        assert main_pid(agent, job) == pid


def test_cancel_kills_the_attempt_and_frees_its_gpu(tmp_path, rolled_back):
    job, pid = rolled_back
    with running_agent(tmp_path, HARDWARE) as agent:
        large = submit(agent, "true", "devices: {gpu: 2}")
        wait_for(agent, submit(agent, "true"), "succeeded")
        assert state(agent, large) == "queued"

        job_command(agent, "cancel", job)

        assert not is_alive(pid)
        wait_for(agent, large, "succeeded")
        agent.end()

    with running_agent(tmp_path, HARDWARE) as agent:
        wait_for(agent, submit(agent, "true"), "succeeded")
        assert state(agent, job) == "stopped"

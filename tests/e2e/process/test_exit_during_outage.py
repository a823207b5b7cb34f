"""A real supervisor records when a job exits while its agent is down.

Each bound is an event that the test has observed, so the machine's speed does not matter.
A scenario in virtual time checks what the job is charged.
"""

import signal
import time
from contextlib import ExitStack
from datetime import datetime

import pytest

from esnode.base.clock import unix_seconds
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs import job_agents
from tests.support.harness.power.power_racks import PowerRack

pytestmark = [pytest.mark.process, pytest.mark.slow]

NODE = "gpu-01"


def test_the_end_and_the_run_time_exclude_the_rest_of_the_outage(tmp_path):
    started, go = tmp_path / "started", tmp_path / "go"
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, [NODE])
        rack.form()
        agent = rack.agents[NODE]
        stack.callback(job_agents.end_all, agent.state_dir)
        before_start = unix_seconds()
        job = job_agents.submit(agent, f"touch {started}; until [ -e {go} ]; do sleep 0.1; done")
        wait_until(started.exists, seconds=60, why="the job's start")
        after_start = unix_seconds()
        job_agents.main_pid(agent, job)
        supervisor = job_agents.supervisor_pid(agent, job)

        agent.end(signal.SIGKILL)
        time.sleep(3)  # the job's time without an agent must count
        before_exit = unix_seconds()
        go.touch()
        wait_until(lambda: not job_agents.is_alive(supervisor), seconds=60, why="the job's exit")
        after_exit = unix_seconds()
        # A run time that lasts until the agent's return must exceed the upper bound below.
        time.sleep(after_start - before_start + 2)
        agent = rack.start(NODE)
        job_agents.wait_for(agent, job, "succeeded")

        record = job_agents.jobs(agent)[job]
        ended = datetime.fromisoformat(record["ended_at"]).timestamp()
        assert int(before_exit) <= ended <= after_exit
        assert before_exit - after_start <= record["run_seconds"] <= after_exit - before_start

"""A job can ask for a power limit on its own GPUs.

Tests that with real agents on simulated GPUs.
"""

import signal
from contextlib import ExitStack

import pytest

from tests.support.builders.profiles import ALWAYS, policy
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.control.policy_agents import (
    apply,
    esnode,
    limits,
    policy_agent,
    wait_for_limits,
)
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process


def submit(agent, name, watts, gpus=1):
    """Submit a job that runs until its file is deleted, and return the file."""
    alive = agent.state_dir.parent / f"{name}.alive"
    alive.touch()
    script = f"for i in $(seq 3000); do [ -e {alive} ] || exit 0; sleep 0.1; done"
    options = f"--name={name}", f"--gpus={gpus}", f"--power-limit={watts}"
    esnode(agent, "job", "submit", *options, "--", "sh", "-c", script)
    return alive


def wait_for_show(agent, name, text):
    wait_until(lambda: text in esnode(agent, "job", "show", name), seconds=60, why=text)


@pytest.mark.slow
def test_crash_keeps_the_running_jobs_limit_and_lifts_the_ended_jobs(tmp_path):
    flags = "--hardware=simulated:h100x2", "--scrape-interval=1s"
    with running_agent(tmp_path, *flags) as agent:
        long, short = submit(agent, "long", "450W"), submit(agent, "short", "50W")
        wait_for_limits(agent, 200, 450)
        wait_for_show(agent, "short", "200 W per GPU (the hardware minimum; 50 W was requested)")
        agent.end(signal.SIGKILL)
    short.unlink()

    with running_agent(tmp_path, *flags) as agent:
        wait_for_limits(agent, 450, 700)
        assert "own power limit 450 W per GPU" in esnode(agent, "why", "long")
        assert "lifted" not in esnode(agent, "why", "long")
        long.unlink()
        wait_for_limits(agent, 700, 700)
        wait_until(
            lambda: "restored to 700 W" in esnode(agent, "why", "long"), seconds=60, why="end"
        )


@pytest.mark.slow
def test_lowest_of_policy_and_job_applies_until_the_operator_switches_it_off(tmp_path):
    with policy_agent(tmp_path) as agent:
        apply(agent, policy(ALWAYS, "throttle_power", limit_watts=500))
        jobs = submit(agent, "low", "300W"), submit(agent, "high", "0.6kW")
        wait_for_limits(agent, 300, 500)
        esnode(agent, "policy", "delete", "test", "-y")
        wait_for_limits(agent, 300, 600)

    with policy_agent(tmp_path, "--job-power-limits=false") as agent:
        wait_for_limits(agent, 700, 700)
        wait_for_show(agent, "low", "job_power_limits is off")
        assert "job_limit_not_applied" in agent.get("/metrics").text
        for job in jobs:
            job.unlink()


@pytest.mark.slow
def test_freed_watts_go_to_the_rack_peer(tmp_path):
    own, peer = NAMES[:2]
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (own, peer), ("--jobs-to-peers=false",))
        rack.form()
        rack.create_budget(shared_ratio=0.6)
        agent = rack.agents[own]
        job = submit(agent, "frugal", "250W", gpus=2)
        wait_for_show(agent, "frugal", "own power limit 250 W per GPU")
        for name in (own, peer):
            rack.load(name, 1.0)

        wait_until(lambda: min(limits(rack.agents[peer])) >= 650, seconds=90, why="the peer's gain")
        wait_for_limits(agent, 250, 250)
        assert "rack budget" not in esnode(agent, "why", "frugal")
        wait_until(
            lambda: "the power limit that the job asked for" in esnode(agent, "why", "frugal"),
            seconds=60,
            why="the job's usage",
        )
        job.unlink()
        wait_for_show(agent, "frugal", "succeeded")
        stack.callback(submit(agent, "unlimited", "700W", gpus=2).unlink)
        wait_until(
            lambda: min(limits(agent)) > 400 and max(limits(rack.agents[peer])) < 600,
            seconds=90,
            why="an equal split",
        )
        assert rack.check_budget().violation_count == 0

"""Tests efficiency profiles in a cluster of real agents.

An efficiency profile is an operator's file of rules, such as power limits for certain GPUs. It must
reach nodes that join later, and its actions must respect the rack's budget and the limits on
migrations.
"""

import json
from contextlib import ExitStack

import pytest

from tests.support.builders.profiles import ALWAYS, BUSY, policy
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.control.policy_agents import (
    FLAGS,
    apply,
    esnode,
    limits,
    wait_for_limits,
    wait_for_status,
    write_profile,
)
from tests.support.harness.jobs.job_agents import end_all, state, submit, wait_for
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = NAMES


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.mark.slow
def test_a_profile_reaches_late_joiners_beside_a_released_agent(tmp_path, stack, release):
    rack = PowerRack(tmp_path, stack, NAMES[:1], FLAGS)
    rack.form()
    first = rack.agents[ONE]

    def join(name, **environment):
        agent = rack.start(name, **environment)
        rack.run("cluster", "join", "--name", name, "--token-file", f"{tmp_path}/token", on=name)
        return agent

    def states():
        done = run_esnode(tmp_path, f"--state-dir={first.state_dir}", "policy", "status", "--json")
        return [node["state"] for node in json.loads(done.stdout)["nodes"]]

    def records(agent):
        return [item["payload"] for item in agent.get("/v1/cluster/operator-log").json()["records"]]

    old = join(TWO, **release.environment)
    file = write_profile(tmp_path, policy(ALWAYS, "throttle_power", limit=400))
    file.write_text(file.read_text().ljust(15 * 1024, "#"))
    esnode(first, "apply", file, "--cluster", "-y")
    wait_until(lambda: records(old) == records(first), seconds=60, why="the old agent's copy")
    late = join(THREE)
    wait_for_limits(late, 400, 400)
    wait_until(lambda: states() == ["in-sync"] * 3, seconds=60, why="sync")
    plan = esnode(first, "plan", file, "--cluster")
    assert "selects 6 of 6 GPUs on 3 nodes" in plan
    assert [line.split()[0] for line in plan.splitlines() if "limit power" in line].count(
        THREE
    ) == 2
    assert esnode(first, "policy", "status").count("(2 GPUs)") == 3

    apply(late, policy(ALWAYS, "throttle_power", limit=500))
    assert "overridden by a local profile" in esnode(first, "policy", "status", code=1)
    esnode(late, "policy", "delete", "test", "-y")
    esnode(first, "policy", "delete", "test", "--cluster", "-y")
    wait_for_limits(late, 700, 700)
    esnode(first, "policy", "rollback", "test", "--cluster", "-y")
    wait_for_limits(late, 400, 400)
    esnode(late, "cluster", "leave", "--yes")
    wait_for_limits(late, 700, 700)
    wait_for_limits(old, 400, 400)


@pytest.mark.slow
def test_freed_watts_go_to_the_rack_and_a_release_stays_within_the_share(tmp_path, stack):
    rack = PowerRack(tmp_path, stack, NAMES[:2], FLAGS)
    rack.form()
    rack.create_budget(shared_ratio=0.4)
    first, second = rack.agents.values()
    for name in rack.names:
        rack.load(name, 1)
    apply(first, policy(ALWAYS, "throttle_power", limit=200))
    wait_until(lambda: min(limits(second)) > 550, seconds=90, why="more power for the peer")
    wait_for_limits(first, 200, 200)
    esnode(first, "policy", "delete", "test", "-y")
    wait_until(lambda: min(limits(first)) > 350, seconds=90, why="the rack share")
    assert not rack.check_budget().violation_count


@pytest.mark.slow
def test_policy_migration_obeys_the_cooldown_and_the_hourly_limit(tmp_path, stack):
    flags = (*FLAGS, "--jobs-to-peers=false", "--jobs-from-peers=all")
    rack = PowerRack(tmp_path, stack, NAMES[:2], flags)
    for name in rack.names:
        stack.callback(end_all, rack.state_dir(name))
    rack.form()
    source, target = rack.agents.values()
    jobs = [submit(source, "sleep 600", "devices: {gpu: 1}\nidempotent: true\n") for _ in "ab"]
    for job in jobs:
        wait_for(source, job, "running")
    esnode(source, "apply", write_profile(tmp_path, policy(BUSY, "migrate_pod")), "--cluster", "-y")
    wait_until(lambda: "migrated to" in esnode(source, "audit", "tail"), seconds=90, why="a move")
    wait_for_status(source, "1 job has left this node within an hour")
    wait_for_status(target, "the cooldown is 900 s")
    (moved,) = [job for job in jobs if state(source, job) != "running"]
    assert state(target, moved) == "running"
    assert f"migrated to {TWO}" in esnode(source, "audit", "tail")

"""A monitoring-only agent does not import the code for clusters and jobs.

Simple commands do not import the agent's code.
"""

import re

import pytest

from tests.support.harness.agent.agents import ask, run_esnode, running_agent, wait_until

VERBOSE = {"PYTHONPROFILEIMPORTTIME": "1"}
UNUSED_FEATURES = {
    "cluster.gossip.swim",
    "cluster.membership.roster",
    "cluster.power.ledger.ledger",
    "cluster.transport.stream",
    "cryptography",
    "esnode.telemetry.metrics.aliases",
    "esnode.jobs.migration.checkpoints.client",
    "esnode.power.forecast.model",
    "esnode.power.node.governor",
    "esnode.power.site.changes",
    "esnode.jobs.process.runner",
}


def imported(log):
    return set(re.findall(r"^import time:.*\| +(\S+)$", log, re.MULTILINE))


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("imports")
    with running_agent(folder, "--hardware=simulated:h100x2", **VERBOSE) as agent:
        wait_until(
            lambda: "esnode_gpu_up" in ask(agent.port, "/metrics").text,
            seconds=20,
            why="GPUs are read",
        )
        yield agent


def test_monitoring_agent_loads_no_protocol_and_no_job_runner(agent):
    assert ask(agent.port, "/status").status == 200
    modules = imported(agent.log_path.read_text())

    assert "esnode.agent.node" in modules
    assert modules & UNUSED_FEATURES == set()


@pytest.mark.parametrize("command", ["status", "gpus", "jobs"])
def test_light_command_loads_no_agent_code(agent, tmp_path, command):
    done = run_esnode(tmp_path, command, "--state-dir", str(agent.state_dir), **VERBOSE)
    modules = imported(done.stderr)

    assert done.stdout
    assert "h11" in modules
    assert modules & {*UNUSED_FEATURES, "msgpack", "esnode.cli.cluster.screen"} == set()

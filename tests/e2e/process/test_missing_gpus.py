"""An operator loses a GPU at a reboot, and accepts its removal, on a real agent."""

import json

import pytest

from esnode.sdk import Agent, Operator, Rejected
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow]

FLAGS = ("--hardware=simulated:h100x4", "--cluster-bind=127.0.0.1:0", "--scrape-interval=1s")


class Node:
    def __init__(self, folder):
        self.folder = folder
        self.state_dir = folder / "state"

    def running(self):
        return running_agent(self.folder, *FLAGS, state_dir=self.state_dir)

    def attempt(self, words):
        return run_esnode(
            self.folder, f"--state-dir={self.state_dir}", *words.split(), timeout_seconds=90
        )

    def run(self, words, code=0):
        done = self.attempt(words)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def wait_for(self, words, code=0):
        wait_until(lambda: self.attempt(words).returncode == code, seconds=60, why=words)

    def wait_for_record(self):
        wait_until((self.state_dir / "expected-gpus.json").exists, seconds=30, why="the record")


def missing(agent):
    conditions = agent.status()["conditions"]
    return [one["message"] for one in conditions if one["kind"] == "gpu_missing"]


def test_gpu_is_lost_under_a_budget_and_then_accepted(tmp_path):
    node = Node(tmp_path)
    with node.running() as agent:
        node.run("cluster init lab --name n1")
        node.wait_for_record()
        node.run("power budget set r01 5kW --yes")
        node.wait_for("power gate")
        assert "n1: nothing to change" in node.run("node accept-gpus")
        agent.end()
    node.run("simulated fault 2 missing")
    node.run("simulated reboot")

    with node.running() as agent:
        wait_until(lambda: missing(agent), seconds=60, why="the warning")
        assert "GPU 2 is missing" in node.run("status", 1)
        assert "GPU 2 is missing" in node.run("cluster alerts", 1)
        wait_until(lambda: "3/4" in node.attempt("nodes").stdout, seconds=30, why="3/4")
        assert "1 GPU of n1 does not answer" in node.run("gpus", 1)
        assert 'esnode_node_condition{kind="gpu_missing"' in agent.get("/metrics").text
        assert "esnode node accept-gpus" in node.run("power gate --timeout 12s", 1)

        assert "pass --yes" in node.run("node accept-gpus", 2)
        preview = json.loads(node.attempt("node accept-gpus --dry-run --json").stdout)
        assert (len(preview["removed_gpus"]), preview["budget_gpu_count"]) == (1, 4)
        assert missing(agent)

        assert "Accepted" in node.run("node accept-gpus --yes")
        wait_until(lambda: not missing(agent), seconds=30, why="the warning ends")
        node.wait_for("power gate")
        assert (node.state_dir / "power/gpu-count").read_text() == "3\n"
        assert "accepted the removal of GPU" in node.run("cluster events")


def test_library_accepts_only_the_gpus_of_its_plan(tmp_path):
    node = Node(tmp_path)
    with node.running() as agent, Agent.connect(state_dir=node.state_dir) as connection:
        operator = Operator(connection)

        def lose(gpu, count):
            node.run(f"simulated fault {gpu} missing")
            wait_until(lambda: len(agent.status()["gpus"]) == count, seconds=30, why="it is gone")
            return operator.plan_gpu_acceptance()

        node.wait_for_record()
        outdated = lose(3, 3)
        plan = lose(0, 2)

        with pytest.raises(Rejected, match="Another GPU has gone missing"):
            operator.apply(outdated)
        assert len(operator.plan_gpu_acceptance().steps) == 2
        assert operator.apply(plan).is_confirmed
        assert operator.plan_gpu_acceptance().steps == ()

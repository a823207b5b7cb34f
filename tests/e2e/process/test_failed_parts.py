"""A node is not healthy while a configured part of its agent cannot start."""

import socket

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.third_party.peer_processes import free_port

pytestmark = pytest.mark.process
QUIET = tuple(f"--enable-{part}=false" for part in ("cpu", "memory", "disk", "network", "ipmi"))
FLAGS = ("--hardware=simulated:h100x2", *QUIET)


def failed_parts(agent):
    conditions = agent.status()["conditions"]
    return {
        one["subject"]: one["message"] for one in conditions if one["kind"] == "service_unavailable"
    }


def assert_unhealthy(agent):
    """`/readyz` has no verdict while a collector lacks a reading."""
    assert agent.status()["healthy"] is False
    assert agent.get("/readyz").json().get("healthy") is not True


@forked_commands()
def exit_codes(agent):
    words = (f"--state-dir={agent.state_dir}", *FLAGS)
    commands = ("status", "diagnostics")
    return [run_esnode(agent.state_dir.parent, *words, one).returncode for one in commands]


def test_member_whose_cluster_port_is_taken_is_degraded_until_it_is_free(tmp_path):
    port = free_port()
    flags = (*FLAGS, f"--cluster-bind=127.0.0.1:{port}")
    with running_agent(tmp_path, *flags) as agent:
        assert exit_codes(agent) == [0, 0]
        done = run_esnode(tmp_path, f"--state-dir={agent.state_dir}", "cluster", "init", "lab")
        assert done.returncode == 0, done.stderr
        agent.end()

    with socket.socket(type=socket.SOCK_DGRAM) as holder:
        holder.bind(("127.0.0.1", port))
        with running_agent(tmp_path, *flags) as agent:
            wait_until(lambda: failed_parts(agent), seconds=30, why="the condition")
            assert f"cluster_bind: UDP port {port} is in use" in failed_parts(agent)["cluster"]
            assert exit_codes(agent) == [1, 1]
            assert_unhealthy(agent)

            holder.close()

            wait_until(lambda: not failed_parts(agent), seconds=30, why="the node rejoins")
            assert exit_codes(agent) == [0, 0]


@pytest.mark.parametrize(
    ("file", "content", "part"),
    [
        ("agent-state/jobs/journal.log/obstacle", "", "jobs"),
        ("agent-state/control/memory.json", '{"schema": "esnode.control_memory/9"}', "control"),
        ("history", "", "history"),
        ("agent-state", "", "state_dir"),
    ],
)
def test_other_part_that_cannot_start_degrades_the_node(tmp_path, file, content, part):
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text(content)
    history = ("--enable-local-tsdb=true", f"--local-tsdb-path={tmp_path}/history")

    with running_agent(tmp_path, *FLAGS, *history) as agent:
        wait_until(lambda: part in failed_parts(agent), seconds=30, why="the condition")

        assert_unhealthy(agent)

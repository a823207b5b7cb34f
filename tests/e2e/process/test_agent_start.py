"""The agent's status right after its start, and after a failed join."""

import socket
from contextlib import ExitStack

import pytest

from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.client import request_document, socket_endpoint
from tests.support.harness.agent.agents import run_esnode, slowness, started_agent, wait_until
from tests.support.harness.agent.operated_racks import FLAGS, Rack

pytestmark = [pytest.mark.process, pytest.mark.slow]

STARTS = 6


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        yield Rack(tmp_path, stack)


def test_member_names_its_cluster_as_soon_as_it_is_ready(rack, tmp_path):
    state_dir = tmp_path / "agent-state"
    rack.run(state_dir, "init", "lab", "--name", "n1")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(60 * slowness())
        for _ in range(STARTS):
            with started_agent(tmp_path, *FLAGS, NOTIFY_SOCKET=str(tmp_path / "notify")):
                assert systemd.recv(100) == b"READY=1"
                endpoint = socket_endpoint(state_dir / SOCKET_NAME)

                cluster = request_document(
                    endpoint, "/v1/cluster", schema="esnode.", timeout_seconds=60
                )

                assert [node["name"] for node in cluster["nodes"]] == ["n1"]


def test_node_without_a_cluster_says_so_at_once(rack):
    agent = rack.start("alone")

    assert agent.get("/v1/cluster").json()["code"] == "no-cluster"


def test_failed_join_shows_in_the_status_and_can_be_corrected(rack, tmp_path):
    first, second = rack.start("a"), rack.start("b")
    rack.run(first, "init", "lab", "--name", "n1")
    metrics_address = first.address.removeprefix("http://")
    wrong = rack.run(first, "invite", "--rack", "r01", "--seed", metrics_address)
    right = rack.run(first, "invite", "--rack", "r01")

    def run(*words):
        return run_esnode(tmp_path, "--state-dir", str(second.state_dir), *words)

    (tmp_path / "wrong").write_text(wrong)
    (tmp_path / "right").write_text(right)
    assert run("cluster", "join", "--name", "n2", "--token-file", "wrong").returncode
    assert "no member has admitted this node" in run("status").stdout
    refused = run("cluster", "join", "--name", "n2", "--token-file", "right")
    assert (refused.returncode, "`esnode cluster leave`" in refused.stderr) == (2, True)

    rack.run(second, "leave", "--yes")
    rack.run(second, "join", "--name", "n2", typed=right)

    rack.wait_for(first, n1="alive", n2="alive")
    wait_until(lambda: "admitted" not in run("status").stdout, seconds=30, why="a member's status")

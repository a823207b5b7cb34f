"""`esnode cluster` with real agents: forming a cluster, and adding and removing nodes."""

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.agent.operated_racks import Rack

pytestmark = pytest.mark.process


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[Rack]:
    with ExitStack() as stack:
        yield Rack(tmp_path, stack)


@pytest.mark.slow
def test_three_nodes_form_a_cluster_visible_from_each(rack: Rack) -> None:
    first, second = rack.start("a"), rack.start("b")

    rack.run(first, "init", "lab", "--name", "gpu-01")
    token = rack.run(first, "invite", "--rack", "r01")
    rack.run(second, "join", "--name", "gpu-02", typed=token)
    rack.run(rack.folder / "c-state", "join", "--name", "gpu-03", typed=token)
    third = rack.start("c")  # `join` ran before this agent started

    for agent in (first, second, third):
        rack.wait_for(agent, gpu_01="alive", gpu_02="alive", gpu_03="alive")
    document = json.loads(rack.run(third, "status", "--json"))
    assert document["schema"] == "esnode.cluster_status/1"
    assert document["asked"]["name"] == "gpu-03"
    assert [node["state"] for node in document["nodes"]] == ["alive"] * 3


@pytest.mark.slow
def test_dead_node_is_reported_and_can_be_removed(rack: Rack) -> None:
    first, second = rack.start("a"), rack.start("b")
    rack.run(first, "init", "lab", "--name", "gpu-01")
    rack.run(second, "join", "--name", "gpu-02", typed=rack.run(first, "invite", "--rack", "r01"))
    rack.wait_for(first, gpu_01="alive", gpu_02="alive")

    os.kill(second.pid, signal.SIGKILL)
    rack.wait_for(first, gpu_01="alive", gpu_02="failed")
    shown = rack.run(first, "status", code=1)
    rack.run(first, "recover", "gpu-02", "--powered-off", "--yes")
    rack.wait_for(first, gpu_01="alive")  # recovery also frees the name

    assert "gpu-02: is not responding" in shown
    events = rack.run(first, "events")
    assert re.search("gpu-02 +suspect -> failed", events)
    assert "failed -> removed" in events
    assert "was removed" in rack.run(first, "log")


def test_node_leaves_gracefully_and_rejoins(rack: Rack) -> None:
    first, second = rack.start("a"), rack.start("b")
    rack.run(first, "init", "lab", "--name", "gpu-01")
    rack.run(second, "join", "--name", "gpu-02", typed=rack.run(first, "invite", "--rack", "r01"))

    left = json.loads(rack.run(second, "leave", "--yes", "--json"))
    rack.wait_for(first, gpu_01="alive", gpu_02="left")
    rack.run(second, "status", code=2)
    rack.run(second, "join")

    assert left["informed"] == 1
    rack.wait_for(first, gpu_01="alive", gpu_02="alive")


def test_pending_node_joins_after_approval(rack: Rack) -> None:
    first, second = rack.start("a"), rack.start("b")
    rack.run(first, "init", "lab", "--name", "gpu-01")
    token = rack.run(first, "invite", "--rack", "r02", "--approve")

    joined = json.loads(rack.run(second, "join", "--name", "gpu-02", "--json", typed=token, code=1))
    before = rack.states(first)
    order = joined["detail"].rpartition("`esnode cluster ")[2].rstrip("`").split()
    rack.run(first, *order)

    assert not joined["admitted"]
    assert before == {"gpu-01": "alive"}
    rack.wait_for(first, gpu_01="alive", gpu_02="alive")


@pytest.mark.slow
def test_reimaged_node_reuses_its_name_after_recovery(
    rack: Rack,
) -> None:
    first, second = rack.start("a"), rack.start("b")
    rack.run(first, "init", "lab", "--name", "gpu-01")
    token = rack.run(first, "invite", "--rack", "r01")
    rack.run(second, "join", "--name", "gpu-02", typed=token)
    os.kill(second.pid, signal.SIGKILL)
    rack.wait_for(first, gpu_01="alive", gpu_02="failed")
    reimaged = rack.start("c")
    rack.run(reimaged, "join", "--name", "gpu-02", typed=token)

    refused = rack.run(first, "revoke", "gpu-02", "--yes", code=2)
    rack.run(first, "recover", "gpu-02", "--powered-off", "--yes")

    assert refused == ""
    wait_until(
        lambda: "the name gpu-02 was released from node" in rack.run(reimaged, "log"),
        seconds=30,
        why="the record reaches the new node",
    )

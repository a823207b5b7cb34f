"""`cluster drain` and `undrain` can be repeated without losing a reason or contradicting itself."""

import pytest

from cluster.base.ids import NodeId
from cluster.identity.credentials import load_operator
from cluster.migration.commands import read_workload_commands
from esnode.federation.operator_text import describe_statement
from tests.support.builders.cluster_documents import node, status_document
from tests.support.fakes.agent_api import fake_agent, of_cluster
from tests.support.harness.cluster.cluster_machines import new_machine

ID = "bbbbbb00" + "3" * 24


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = new_machine(tmp_path, monkeypatch)
    assert machine.run("init", "lab", "--keys-only").exit_code == 0
    return machine


@pytest.fixture
def agent(machine):
    """An agent whose cluster has the node n3, with two GPUs."""
    keys = load_operator(machine.keys).authority_keys
    status = {
        "schema": "esnode.status/1",
        "agent_version": "0.14.0",
        "gpus": [{"uuid": "GPU-a", "gpu": "0"}, {"uuid": "GPU-b", "gpu": "1"}],
    }
    answers = {
        "/v1/cluster": (200, of_cluster(keys, status_document(node("n3", id=ID)))),
        f"/v1/control/nodes/{ID}?path=/status": (200, status),
    }
    with fake_agent(machine.state, answers=answers, authority=keys.authority) as agent:
        yield agent


@pytest.mark.parametrize("gpu", [["--gpu=1"], []], ids=["gpu", "node"])
def test_drain_keeps_its_reason_until_a_new_reason_or_an_undrain(machine, agent, gpu):
    def reason_after_drain(*options):
        result = machine.run("drain", "n3", "--wait=0s", *gpu, *options)
        assert result.exit_code == 0, result.output
        commands = read_workload_commands(agent.records)
        node_id = NodeId.parse(ID)
        return commands.drained_gpus[node_id]["GPU-b"] if gpu else commands.drained[node_id]

    assert reason_after_drain("--reason=ecc") == "ecc"
    assert reason_after_drain() == "ecc"
    assert reason_after_drain("--reason=fan") == "fan"
    assert machine.run("undrain", "n3", *gpu).exit_code == 0
    assert reason_after_drain() == "by an operator"


def test_undrain_of_an_open_gpu_answers_like_that_of_an_open_node(machine, agent):
    results = [machine.run("undrain", "n3", *gpu) for gpu in ([], ["--gpu=1"])]

    for result in results:
        assert (result.exit_code, "warning" in result.output) == (0, False)
    assert [describe_statement(record, lambda _: "n3") for record in agent.records[-2:]] == [
        "node n3 accepts jobs again",
        "GPU-b of node n3 accepts jobs again",
    ]


def test_undrain_of_the_wrong_gpu_names_the_drained_ones(machine, agent):
    machine.run("drain", "n3", "--wait=0s", "--gpu=0")

    result = machine.run("undrain", "n3", "--gpu=1")

    assert "warning: other GPUs of n3 stay drained: GPU-a" in result.stderr

"""`esnode node accept-gpus` names the node on which it found nothing to accept."""

from tests.support.fakes.agent_api import fake_agent
from tests.support.harness.cluster.cluster_machines import new_machine


def test_nothing_to_change_names_the_node(tmp_path, monkeypatch):
    machine = new_machine(tmp_path, monkeypatch)
    document = {
        "schema": "esnode.gpu_acceptance/1",
        "node": "n3",
        "removed_gpus": [],
        "lost_gpus": [],
        "budget_gpu_count": None,
    }
    with fake_agent(machine.state, answers={"/v1/control/gpus/absent": (200, document)}):
        result = machine.esnode("node", "accept-gpus", "--yes")

    assert (result.exit_code, result.output) == (0, "n3: nothing to change\n")

"""An operator's machine and a fake agent of a rack without a budget, for `esnode power` tests."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from cluster.identity.credentials import load_operator
from cluster.identity.operator_records import OpaqueCommand
from cluster.power.ledger.commands import decode_power_command
from cluster.power.ledger.domain_config import DomainConfig, read_domain_configs
from tests.support.builders.cluster_documents import status_document
from tests.support.builders.power_documents import RACK, cluster_nodes, founded, power_document
from tests.support.fakes.agent_api import FakeAgent, fake_agent, of_cluster
from tests.support.harness.cluster.cluster_machines import Machine, new_machine

FILE = """
rack = "r01"
budget = "20 kW"
margin = 0

[[slots]]
slot = "u01"
node = "gpu-01"
floor = 1000
[[slots]]
slot = "u02"
node = "gpu-02"
floor = 1000
[[slots]]
slot = "u03"
node = "gpu-03"
floor = 1000
[[slots]]
slot = "u40"
static = true
watts = 500
[[slots]]
slot = "u41"
floor = 1000
"""
UNDER_BUDGET = ("--wait", "0s", "--yes")


def operators_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """Return a machine with an operator's keys, and write the rack file `r01.toml`."""
    machine = new_machine(tmp_path, monkeypatch)
    assert machine.run("init", "lab", "--keys-only").exit_code == 0
    (tmp_path / "r01.toml").write_text(FILE)
    return machine


@contextmanager
def rack_agent(machine: Machine) -> Iterator[FakeAgent]:
    """Run a fake agent as gpu-01, one of four nodes in r01, which has no budget yet."""
    keys = load_operator(machine.keys).authority_keys
    assert keys is not None
    cluster = of_cluster(keys, status_document(*cluster_nodes(4)))
    with fake_agent(
        machine.state,
        answers={"/v1/cluster": (200, cluster), "/v1/power": (200, power_document())},
        authority=keys.authority,
    ) as agent:
        machine.agent_url = agent.url
        yield agent


def found(machine: Machine, agent: FakeAgent) -> None:
    """Create the rack's budget, and make the fake agent report it."""
    result = machine.power("genesis", "--file", "r01.toml", *UNDER_BUDGET)
    assert result.exit_code == 0, result.output
    agent.answers["/v1/power"] = (200, power_document(founded()))


def change_nodes(agent: FakeAgent, **states: str) -> None:
    answer = agent.answers["/v1/cluster"]
    assert not callable(answer)
    agent.answers["/v1/cluster"] = (200, answer[1] | {"nodes": cluster_nodes(4, **states)})


def last_command(agent: FakeAgent) -> object:
    statement = agent.log().records[-1].record.statement
    assert isinstance(statement, OpaqueCommand)
    return decode_power_command(statement.kind, statement.body)


def domain_config_of(agent: FakeAgent) -> DomainConfig:
    return read_domain_configs(agent.log().records)[RACK]


"""An alias of `domain_config_of`, which the unedited tests in `tests/compat` call."""

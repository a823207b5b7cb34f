"""`esnode power budget remove`, against a mock agent."""

import pytest

from tests.support.builders.power_documents import power_document
from tests.support.harness.power.power_machines import (
    domain_config_of,
    found,
    operators_machine,
    rack_agent,
)


@pytest.fixture
def rack(tmp_path, monkeypatch):
    machine = operators_machine(tmp_path, monkeypatch)
    with rack_agent(machine) as agent:
        found(machine, agent)
        yield lambda line: machine.power(*line.split(), "--yes"), agent


def test_removal_is_signed_once_and_not_in_a_dry_run(rack):
    run, agent = rack

    assert "REMOVE BUDGET of rack:r01: 20,000 W" in run("budget remove r01 --dry-run").stdout
    assert not domain_config_of(agent).is_removed
    assert run("budget remove r01 --wait 0s").exit_code == 0
    count = len(agent.log().records)
    assert "already removed" in run("budget remove r01 --wait 0s").stdout
    assert (domain_config_of(agent).is_removed, len(agent.log().records)) == (True, count)


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("genesis --file r01.toml", 1, "its slots remain"),
        ("margin set r01 5%", 1, "has no budget"),
        ("budget set r01 100MW", 2, "means no budget"),
        ("budget set r01 1kW", 1, "is too low"),
    ],
)
def test_invalid_commands_leave_a_removed_budget_removed(rack, line, code, text):
    run, agent = rack
    run("budget remove r01 --wait 0s")

    result = run(line)

    assert (result.exit_code, domain_config_of(agent).is_removed) == (code, True)
    assert text in result.stderr


def test_set_restores_a_removed_budget_with_its_slots(rack):
    run, agent = rack
    slots = domain_config_of(agent).slots
    run("budget remove r01 --wait 0s")
    agent.answers["/v1/power"] = (200, power_document())

    result = run("budget set r01 12kW --wait 0s")

    assert (domain_config_of(agent).budget_watts, domain_config_of(agent).slots) == (12_000, slots)
    assert "gpu-04 has no slot and is parked" in result.stderr
    assert "100,000,000" not in result.output

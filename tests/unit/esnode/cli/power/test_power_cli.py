"""Tests `esnode power genesis` and `power budget set`, which create and change a rack's budget.

The tests cover the preview, the signed command and the errors.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.identity.operator_records import OpaqueCommand, OperatorAdded
from cluster.power.ledger.commands import BudgetSet, GenesisCommand
from tests.support.builders.power_documents import RACK, domain_document, founded, power_document
from tests.support.fakes.agent_api import FakeAgent
from tests.support.harness.cluster.cluster_machines import Machine
from tests.support.harness.power.power_machines import (
    FILE,
    UNDER_BUDGET,
    domain_config_of,
    found,
    last_command,
    operators_machine,
    rack_agent,
)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return operators_machine(tmp_path, monkeypatch)


@pytest.fixture
def agent(machine: Machine) -> Iterator[FakeAgent]:
    with rack_agent(machine) as agent:
        yield agent


# -- genesis --------------------------------------------------------------------------------------


def test_genesis_is_previewed_then_appended_to_the_log(machine: Machine, agent: FakeAgent) -> None:
    result = machine.power("genesis", "--file", "r01.toml", *UNDER_BUDGET)

    assert result.exit_code == 0, result.output
    assert "NEW BUDGET of rack:r01" in result.stderr
    assert "u01   gpu-01             2,000  1,000  33.3%      6,166" in result.stderr
    assert "u40   (static load)          -    500      -          -" in result.stderr
    assert "budget  20,000 W" in result.stderr
    assert "shared  15,500 W  traded between nodes" in result.stderr
    assert "gpu-04: in this rack but assigned no slot" in result.stderr
    records = [type(one.record.statement) for one in agent.log().records]
    assert records == [OperatorAdded, OpaqueCommand]
    assert domain_config_of(agent).genesis == founded()


def test_a_dry_run_signs_nothing(machine: Machine, agent: FakeAgent) -> None:
    result = machine.power("genesis", "--file", "r01.toml", "--dry-run")

    assert (result.exit_code, agent.orders) == (0, [])
    assert "FIRST CAP" in result.stdout


def test_nothing_is_signed_without_confirmation(machine: Machine, agent: FakeAgent) -> None:
    result = machine.power("genesis", "--file", "r01.toml")

    assert (result.exit_code, agent.orders) == (2, [])
    assert (
        "Create the power budget of rack:r01? No terminal to confirm on: pass --yes"
        in result.stderr
    )


@pytest.mark.parametrize(
    ("name", "text"),
    [
        pytest.param("r.json", json.dumps({"rack": "r01", "budget": 9000, "slots": [
            {"slot": "a", "node": "gpu-01", "floor": 900}]}), id="json"),
        pytest.param("r.yaml", "rack: r01\nbudget: 9 kW\nslots:\n- {slot: a, node: gpu-01, "
                     "floor: 900}\n", id="yaml"),
    ],
)  # fmt: skip
def test_genesis_accepts_other_file_formats(
    machine: Machine, agent: FakeAgent, name: str, text: str
) -> None:
    if name.endswith("yaml"):
        pytest.importorskip("yaml", reason="YAML files need its library")
    Path(name).write_text(text)

    assert machine.power("genesis", "--file", name, *UNDER_BUDGET).exit_code == 0
    command = last_command(agent)
    assert isinstance(command, GenesisCommand)
    assert (command.budget_watts, command.margin_ppm) == (9000, 30_000)


@pytest.mark.parametrize(
    ("name", "text", "says"),
    [
        pytest.param("no.toml", None, "no.toml: No such file", id="none"),
        pytest.param("bad.toml", "rack = ", "bad.toml: line 1: is not valid TOML", id="no-toml"),
        pytest.param("bad.json", "[", "bad.json: line 1: is not JSON", id="no-json"),
        pytest.param(
            "twice.json", '{"budget": 1, "budget": 2}', "duplicate key 'budget'", id="twice"
        ),
        pytest.param(
            "list.json", "[]", "expected a mapping with rack, budget and slots", id="a-list"
        ),
        pytest.param("bytes.toml", "\udcff", "is not UTF-8 text", id="bytes"),
    ],
)
def test_a_file_that_cannot_be_read_is_wrong_usage(
    machine: Machine, agent: FakeAgent, name: str, text: str | None, says: str
) -> None:
    if text is not None:
        Path(name).write_bytes(text.encode("utf-8", "surrogateescape"))

    result = machine.power("genesis", "--file", name, "--yes")

    assert result.exit_code == 2
    assert says in result.stderr
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize(
    ("old", "new", "code", "says"),
    [
        pytest.param("20 kW", "3 kW", 1, "floors and static loads add up to 4,500 W", id="floors"),
        pytest.param('"gpu-02"', '"gpu-01"', 1, "is assigned to two slots", id="two-slots"),
        pytest.param('"r01"', '"r07"', 2, "unknown rack r07", id="rack"),
        pytest.param("watts = 500", "", 2, "a static load needs watts", id="static"),
        pytest.param(
            'node = "gpu-01"',
            'node = "gpu-01"\nshare = "1 %"',
            1,
            "share must be set for every node",
            id="share",
        ),
    ],
)
def test_inconsistent_genesis_is_not_signed(
    machine: Machine, agent: FakeAgent, old: str, new: str, code: int, says: str
) -> None:
    Path("r01.toml").write_text(FILE.replace(old, new, 1))

    result = machine.power("genesis", "--file", "r01.toml", "--yes")

    assert (result.exit_code, agent.orders) == (code, [])
    assert says in result.stderr


def test_a_second_genesis_is_refused(machine: Machine, agent: FakeAgent) -> None:
    found(machine, agent)

    result = machine.power("genesis", "--file", "r01.toml", "--yes")

    assert result.exit_code == 1
    assert "rack:r01 already has a power budget" in result.stderr
    assert len(agent.log().records) == 2


def test_proposed_file_is_accepted_unchanged(machine: Machine, agent: FakeAgent) -> None:
    proposal = machine.power("genesis", "--propose", "--budget", "25kW")
    Path("proposed.toml").write_text(proposal.stdout)

    result = machine.power("genesis", "--file", "proposed.toml", *UNDER_BUDGET)

    assert proposal.exit_code == 0, proposal.output
    assert "floor = 2400  # reported by the node" in proposal.stdout
    assert result.exit_code == 0, result.output
    assert domain_config_of(agent).budget_watts == 25_000


@pytest.mark.parametrize(
    "words",
    [
        pytest.param((), id="nothing"),
        pytest.param(("--propose", "--wizard"), id="two"),
        pytest.param(("--file", "r01.toml", "--rack", "r01"), id="rack-beside-file"),
        pytest.param(("--wizard",), id="nobody-to-ask"),
        pytest.param(("--propose", "--budget", "lots"), id="budget"),
        pytest.param(("--propose", "--rack", "r09"), id="unknown-rack"),
    ],
)
def test_genesis_without_a_source_is_a_usage_error(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...]
) -> None:
    assert machine.power("genesis", *words).exit_code == 2


# -- budget ---------------------------------------------------------------------------------------


def test_a_budget_is_shown_and_set(machine: Machine, agent: FakeAgent) -> None:
    found(machine, agent)

    result = machine.power("budget", "set", "r01", "12.5kW", *UNDER_BUDGET)

    assert result.exit_code == 0, result.output
    assert "u01   gpu-01  1,000    6,166    3,666  -2,500    2,000" in result.stderr
    assert "budget  12,500 W  was 20,000 W (-7,500 W)" in result.stderr
    assert last_command(agent) == BudgetSet(domain_id=RACK, budget_watts=12_500)
    assert domain_config_of(agent).budget_watts == 12_500


@pytest.mark.parametrize(
    ("words", "code", "says"),
    [
        pytest.param(("r01", "4kW"), 1, "4,000 W is too low: floors", id="below-the-floors"),
        pytest.param(("r07", "9kW"), 2, "unknown rack r07; known racks: r01", id="unknown-rack"),
        pytest.param(("r01", "much"), 2, "'much' is not a power value", id="no-watts"),
    ],
)
def test_invalid_budget_is_not_signed(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...], code: int, says: str
) -> None:
    found(machine, agent)

    result = machine.power("budget", "set", *words, "--yes")

    assert result.exit_code == code
    assert says in result.stderr
    assert len(agent.log().records) == 2


def test_budget_preview_lists_nodes_that_would_be_parked(
    machine: Machine, agent: FakeAgent
) -> None:
    found(machine, agent)

    result = machine.power("budget", "set", "r01", "6500", "--dry-run")

    assert "not enough power: u01 would be parked" in result.stdout


def test_budget_preview_fits_the_terminal(machine, agent, monkeypatch):
    found(machine, agent)
    command = "budget", "set", "r01", "6500", "--dry-run"
    piped = machine.power(*command).stdout
    monkeypatch.setattr("esnode.cli.shared.text.terminal_width", lambda: 80)

    shown = machine.power(*command).stdout

    assert max(map(len, shown.splitlines())) <= 80 < max(map(len, piped.splitlines()))
    assert shown.split() == piped.split()


def test_a_fork_is_settled_by_the_next_budget_and_stays_settled(
    machine: Machine, agent: FakeAgent
) -> None:
    found(machine, agent)
    before = list(agent.records)
    machine.power("budget", "set", "r01", "15kW", *UNDER_BUDGET)
    one_branch = list(agent.records)
    agent.records[:] = before
    machine.power("budget", "set", "r01", "11kW", *UNDER_BUDGET)
    agent.records += one_branch[len(before) :]

    assert (domain_config_of(agent).budget_watts, domain_config_of(agent).version.is_unanimous) == (
        11_000,
        False,
    )
    result = machine.power("budget", "set", "r01", "14kW", *UNDER_BUDGET)
    machine.run("revoke", "gpu-04", "--yes")  # a later record does not undo the budget

    assert "conflicting budgets; the lowest" in result.stderr
    assert (domain_config_of(agent).budget_watts, domain_config_of(agent).version.is_unanimous) == (
        14_000,
        True,
    )


def test_budget_set_previews_and_creates_the_first_budget(machine, agent):
    for node in agent.answers["/v1/cluster"][1]["nodes"]:
        node["power"] |= {"lowest_watts": {"value": 2400}, "highest_watts": {"value": 7100}}

    preview = machine.power("budget", "set", "r01", "200kW", "--dry-run")
    assert "! 200,000 W is 7.0 times the rack's maximum draw of 28,400 W" in preview.stdout
    assert machine.power("budget", "set", "r01", "9kW", "--yes").exit_code == 1
    assert machine.power("budget", "set", "r01", "20kW", "--yes", "--wait", "soon").exit_code == 2
    assert agent.orders == []

    result = machine.power("budget", "set", "r01", "20kW", *UNDER_BUDGET)

    assert result.exit_code == 0, result.output
    assert "maximum draw" not in result.output
    assert domain_config_of(agent).budget_watts == 20_000
    assert [slot.floor_watts for slot in domain_config_of(agent).slots] == [2400] * 4
    assert "! 200,000 W is" in machine.power("budget", "set", "r01", "200kW", "--dry-run").stdout


def test_budget_set_waits_until_all_nodes_enforce_it(machine: Machine, agent: FakeAgent) -> None:
    found(machine, agent)
    obeyed = domain_document(founded(), version=3)
    obeyed["slots"] = [
        slot | {"version": 3 if slot["version"] else None} for slot in obeyed["slots"]
    ]
    answers = [power_document(founded()), power_document(founded(), currencies=[obeyed])]
    agent.answers["/v1/power"] = lambda: (200, answers.pop(0) if len(answers) > 1 else answers[0])

    result = machine.power("budget", "set", "r01", "19kW", "--yes", "--wait", "5s")

    assert "3 of 3 nodes enforce the new budget" in result.stderr

"""Commands such as `cluster approve` sign a change with the operator's key, and send it to an
agent.

The agent must accept the signature, and nothing is sent before the operator confirms.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.base.ids import NodeId, OperatorId
from cluster.identity.credentials import load_operator
from cluster.identity.enrolment import AuthorityKeys
from cluster.identity.operator_records import (
    CertificateRevoked,
    NodeApproved,
    NodeRevoked,
    OperatorAdded,
    OperatorRecord,
    log_root,
    sign_record,
)
from tests.support.builders.cluster_documents import node, status_document
from tests.support.fakes.agent_api import FakeAgent, fake_agent, of_cluster
from tests.support.harness.cluster.cluster_machines import Machine, new_machine

OLD, NEW = "aaaaaa00" + "1" * 24, "aaaaaa99" + "2" * 24
GONE = node("gpu-09", state="failed", id="bbbbbb00" + "3" * 24)
SERIAL = GONE["certificate"]["serial"]
NODES = (
    node("gpu-01", is_asked=True, id="cccccc00" + "4" * 24),
    node("gpu-05", state="failed", id=OLD),
    node("gpu-05", id=NEW),
    GONE,
)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = new_machine(tmp_path, monkeypatch)
    assert machine.run("init", "lab", "--keys-only").exit_code == 0
    return machine


def authority_of(machine: Machine) -> AuthorityKeys:
    keys = load_operator(machine.keys).authority_keys
    assert keys is not None
    return keys


@pytest.fixture
def agent(machine: Machine) -> Iterator[FakeAgent]:
    """Run a fake agent of the machine's cluster, which verifies records as a real one does."""
    keys = authority_of(machine)
    document = of_cluster(keys, status_document(*NODES))
    with fake_agent(
        machine.state, answers={"/v1/cluster": (200, document)}, authority=keys.authority
    ) as agent:
        machine.agent_url = agent.url
        yield agent


ORDERS = [
    pytest.param(
        ("revoke", "bbbbbb", "--note", "stolen"),
        NodeRevoked(node_id=NodeId.parse(GONE["id"]), note="stolen"),
        id="revoke-node",
    ),
    pytest.param(
        ("revoke", "--certificate", f"0x{SERIAL[:2]}:{SERIAL[2:].upper()}"),
        CertificateRevoked(serial=int(SERIAL, 16)),
        id="revoke-one",
    ),
    pytest.param(
        ("approve", "d" * 32, "--invite", "ff"),
        NodeApproved(node_id=NodeId.parse("d" * 32), invite_serial=0xFF),
        id="approve",
    ),
]


@pytest.mark.parametrize(("words", "statement"), ORDERS)
def test_signed_command_is_accepted_by_the_operator_log(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...], statement: object
) -> None:
    result = machine.run(*words, *(() if words[0] == "approve" else ("--yes",)))

    assert result.exit_code == 0, result.output
    log = agent.log()
    assert [type(one.record.statement) for one in log.records] == [OperatorAdded, type(statement)]
    assert log.records[-1].record.statement == statement
    assert (log.refused, log.waiting, log.forks) == ((), (), ())


def test_operator_is_introduced_once_and_commands_are_chained(
    machine: Machine, agent: FakeAgent
) -> None:
    machine.run("revoke", "gpu-09", "--yes")
    machine.run("revoke", OLD, "--yes")

    records = agent.log().records
    assert [one.record.sequence for one in records] == [1, 2, 3]
    assert records[2].record.previous == records[1].hash
    own = load_operator(machine.keys).operator_keys
    assert own is not None
    assert {one.record.signed_by for one in records} == {own.operator.operator_id}


def test_command_is_not_sent_without_confirmation(machine: Machine, agent: FakeAgent) -> None:
    result = machine.run("revoke", "gpu-09")

    assert result.exit_code == 2
    assert "Permanently revoke the key of gpu-09 (bbbbbb00, rack r01)?" in result.output
    assert "pass --yes" in result.output
    assert agent.orders == []


@pytest.mark.parametrize(
    ("words", "lines"),
    [
        pytest.param(
            ("revoke", "gpu-05"), (OLD, NEW, "'gpu-05' is ambiguous, use the id"), id="name"
        ),
        pytest.param(("revoke", "aaaaaa"), (OLD, NEW, "ambiguous"), id="prefix"),
        pytest.param(("revoke", "bbbbb"), ("an id prefix needs at least 6 digits",), id="short"),
        pytest.param(("revoke", "gpu-77"), ("no node 'gpu-77'; `esnode nodes`",), id="?"),
        pytest.param(("revoke", "gpu-09", "--certificate", "1"), ("pass either NODE",), id="both"),
        pytest.param(("revoke",), ("pass either NODE",), id="neither"),
        pytest.param(("revoke", "--certificate", "xyz"), ("'xyz' is not a serial",), id="serial"),
        pytest.param(
            ("revoke", "gpu-09", "--note", "a\nb"), ("--note must be one line",), id="note"
        ),
        pytest.param(("approve", "gpu-09"), ("the invite of gpu-09 is unknown",), id="approve"),
        pytest.param(("approve", "gpu-77"), ("--invite SERIAL",), id="approve-one-that-waits"),
    ],
)
def test_ambiguous_arguments_give_one_line_error(
    machine: Machine, agent: FakeAgent, words: tuple[str, ...], lines: tuple[str, ...]
) -> None:
    result = machine.run(*words, *(() if words[0] == "approve" else ("--yes",)))

    assert result.exit_code == 2, result.output
    assert len(result.output.splitlines()) == 1
    for line in lines:
        assert line in result.output
    assert agent.orders == []


def test_approve_looks_up_the_invite_from_the_agent(machine: Machine, agent: FakeAgent) -> None:
    waiting = node("gpu-20", certificate={"serial": "1", "invite": "beef"})
    document = of_cluster(authority_of(machine), status_document(waiting))
    agent.answers["/v1/cluster"] = (200, document)

    machine.run("approve", "gpu-20")

    statement = agent.log().records[-1].record.statement
    assert statement == NodeApproved(node_id=NodeId.parse(waiting["id"]), invite_serial=0xBEEF)


def test_command_is_not_sent_to_an_agent_of_another_cluster(
    machine: Machine, agent: FakeAgent
) -> None:
    agent.answers["/v1/cluster"] = (200, status_document(*NODES))

    result = machine.run("revoke", "gpu-09", "--yes")

    assert result.exit_code == 2
    assert "the agent is in cluster prod-a (7c1e0000)" in result.output
    assert agent.orders == []


def test_command_fails_without_an_agent(machine: Machine) -> None:
    result = machine.run("revoke", "gpu-09", "--yes")

    assert result.exit_code == 3
    assert f"no agent answers at {machine.state}/agent.sock" in result.output


def test_a_caller_whom_the_agent_does_not_allow_gets_exit_code_4(
    machine: Machine, agent: FakeAgent
) -> None:
    agent.authority = None
    agent.answers["/v1/cluster/operator-log"] = (
        200,
        {"schema": "esnode.operator_log/1", "records": [], "forks": [], "waiting": 0},
    )
    agent.answers["/v1/control/cluster/records"] = (
        403,
        {"error": "only root, the agent's user and the group esnode", "code": "not-allowed"},
    )

    result = machine.run("revoke", "gpu-09", "--yes")

    assert result.exit_code == 4
    assert result.output == "esnode: only root, the agent's user and the group esnode\n"


def test_operator_without_authority_key_cannot_revoke_operators(
    machine: Machine, agent: FakeAgent, tmp_path: Path
) -> None:
    added = machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"))
    ada = ("--operator-dir", str(tmp_path / "ada"), "--yes")
    serial = f"{load_operator(machine.keys).operator_keys.operator.serial:x}"  # type: ignore[union-attr]  # it has one
    machine.run("revoke", "gpu-09", "--yes")

    node_revoked = machine.run("revoke", OLD, *ada)
    revoked = machine.run("revoke", "--certificate", serial, *ada)

    assert added.exit_code == node_revoked.exit_code == 0, node_revoked.output
    assert revoked.exit_code == 2
    assert "this command requires the authority key" in revoked.output
    assert sorted(path.name for path in (tmp_path / "ada").iterdir()) == [
        "authority.crt",
        "operator.crt",
        "operator.key",
    ]


def test_unknown_operator_can_be_revoked_permanently(
    machine: Machine, agent: FakeAgent, tmp_path: Path
) -> None:
    nobody = str(tmp_path / "no-agent")
    machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"), ESNODE_STATE_DIR=nobody)
    ada = load_operator(tmp_path / "ada").operator_keys
    assert ada is not None

    unknown = machine.run("operator", "remove", "ada", "--yes")
    revoked = machine.run("revoke", "--certificate", f"{ada.operator.serial:x}", "--yes")
    order = machine.run("revoke", "gpu-09", "--yes", "--operator-dir", str(tmp_path / "ada"))

    assert "`esnode cluster revoke --certificate SERIAL`" in unknown.output
    assert revoked.exit_code == 0, revoked.output
    assert order.exit_code == 2
    assert "is by a revoked operator" in order.output
    assert agent.log().operators == {}


def test_revocation_without_authority_key_prints_a_caveat(
    machine: Machine, agent: FakeAgent, tmp_path: Path
) -> None:
    """Revoking a certificate that no node has ever used succeeds, and prints a note that says so.

    The certificate may belong to an unused invite token that has leaked.
    """
    machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"))

    result = machine.run(
        "revoke", "--certificate", "beef", "--yes", "--operator-dir", str(tmp_path / "ada")
    )

    assert result.exit_code == 0, result.output
    assert "no node has presented certificate beef" in result.output
    assert 0xBEEF in agent.log().revocations.serials


def test_removed_operators_commands_are_refused_before_sending(
    machine: Machine, agent: FakeAgent, tmp_path: Path
) -> None:
    machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"))
    removed = machine.run("operator", "remove", "ada", "--yes")
    count = len(agent.orders)

    result = machine.run("revoke", "gpu-09", "--yes", "--operator-dir", str(tmp_path / "ada"))

    assert removed.exit_code == 0, removed.output
    assert result.exit_code == 2
    assert "members would reject the record: operator record" in result.output
    assert "is by a revoked operator" in result.output
    assert len(agent.orders) == count


def test_an_operator_made_while_no_agent_runs_is_introduced_later(
    machine: Machine, tmp_path: Path
) -> None:
    result = machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"))

    assert result.exit_code == 0, result.output
    assert "its first signed command registers it" in result.output
    assert load_operator(tmp_path / "ada").authority_keys is None


@pytest.mark.parametrize(
    "name", [pytest.param("ada", id="in-the-log"), pytest.param("first", id="our-own")]
)
def test_duplicate_operator_name_is_rejected(
    machine: Machine, agent: FakeAgent, tmp_path: Path, name: str
) -> None:
    machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"))
    count = len(agent.orders)

    result = machine.run("operator", "add", name, "--to", str(tmp_path / "another"))

    assert result.exit_code == 2
    assert f"there is an operator {name} already" in result.output
    assert len(result.output.splitlines()) == 1
    assert not (tmp_path / "another").exists()
    assert len(agent.orders) == count


def test_the_name_of_a_removed_operator_is_free_again(
    machine: Machine, agent: FakeAgent, tmp_path: Path
) -> None:
    machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"))
    machine.run("operator", "remove", "ada", "--yes")

    result = machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada-again"))

    assert result.exit_code == 0, result.output


def test_operator_list_shows_valid_operators(
    machine: Machine, agent: FakeAgent, tmp_path: Path
) -> None:
    machine.run("operator", "add", "ada", "--to", str(tmp_path / "ada"))
    machine.run("revoke", "gpu-09", "--yes")

    document = json.loads(machine.run("operator", "list", "--json").stdout)
    text = machine.run("operator", "list").stdout

    assert document["schema"] == "esnode.cluster_operators/1"
    assert [(one["name"], one["is_own"], one["records"]) for one in document["operators"]] == [
        ("ada", False, 0),
        ("first", True, 2),
    ]
    assert text.splitlines()[2].split()[0] == "first"
    assert text.splitlines()[2].endswith("you")


def test_log_command_reports_a_fork_with_exit_code_1(machine: Machine, agent: FakeAgent) -> None:
    machine.run("revoke", "gpu-09", "--yes")
    calm = machine.run("log")
    authority = authority_of(machine)
    cluster_id = authority.authority.cluster_id
    other = OperatorRecord(
        cluster_id=cluster_id,
        sequence=1,
        previous=log_root(cluster_id),
        statement=NodeRevoked(node_id=NodeId.parse(NEW)),
        signed_by=OperatorId(cluster_id),
        written_unix_seconds=agent.records[0].record.written_unix_seconds,
    )
    agent.records.append(sign_record(other, authority.signer))
    forked = machine.run("log")
    next_order = machine.run("revoke", OLD, "--yes")

    assert calm.exit_code == 0
    assert calm.stdout.splitlines() == [f"2027-01-05T10:00:00Z  record {n}" for n in (1, 2)]
    assert forked.exit_code == 1
    assert "! operator log forks at record 1" in forked.stderr
    assert next_order.exit_code == 0
    assert "note: operator log forks at record 1" in next_order.stderr


def test_unreadable_operator_log_gives_one_line_error(machine: Machine, agent: FakeAgent) -> None:
    agent.authority = None
    agent.answers["/v1/cluster/operator-log"] = (
        200,
        {"schema": "esnode.operator_log/1", "records": [{"payload": "?", "signature": "?"}]},
    )

    result = machine.run("revoke", "gpu-09", "--yes")

    assert result.exit_code == 3
    assert "the agent's operator log cannot be read" in result.output

"""`esnode cluster join`, `renew`, `leave` and `show-certificate`, on one machine."""

import json
import os
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from esnode.base.state_dir import StateDirectory
from tests.support.fakes.agent_api import FakeAgent, fake_agent, joined_answer
from tests.support.fakes.failing_disk import fail_lookups
from tests.support.harness.cluster.cluster_machines import Machine, found, new_machine, token_of


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return new_machine(tmp_path, monkeypatch)


@pytest.fixture
def founded(machine: Machine) -> Machine:
    return found(machine)


@pytest.mark.parametrize("way", ["argument", "dash", "typed", "file"])
def test_join_works_without_an_agent_from_any_token_source(
    founded: Machine, tmp_path: Path, way: str
) -> None:
    token = token_of(founded)
    second = Machine(tmp_path / "second")
    file = tmp_path / "token"
    file.write_text(token)
    words = {
        "argument": [token.strip()],
        "dash": ["-"],
        "typed": [],
        "file": ["--token-file", str(file)],
    }[way]

    result = second.run(
        "join", *words, "--name", "gpu-02", typed=token if way in ("dash", "typed") else ""
    )

    assert result.exit_code == 0, result.output
    own = second.node()
    assert own.identity.name == "gpu-02"
    assert own.seeds == ("10.0.0.1:7947",)
    assert "the agent is not running; it joins when it starts" in result.output
    assert "esnode-invite" not in result.output


def test_pending_join_prints_the_approve_command(founded: Machine, tmp_path: Path) -> None:
    token = token_of(founded, "--approve")
    second = Machine(tmp_path / "second")

    result = second.run("join", "--name", "gpu-02", typed=token)

    own = second.node().identity
    assert f"`esnode cluster approve {own.node_id} --invite {own.rights.serial:x}`" in result.output


def test_join_is_delegated_to_a_running_agent(founded: Machine, tmp_path: Path) -> None:
    token = token_of(founded)
    second = Machine(tmp_path / "second")
    answers = {"/v1/control/cluster/join": joined_answer("gpu-02")}
    with fake_agent(second.state, answers=answers) as agent:
        result = second.run("join", "--name", "gpu-02", typed=token)

    assert result.exit_code == 0, result.output
    assert agent.orders[0][1] == {"token": token.strip(), "name": "gpu-02"}
    assert not (second.state / "identity").exists()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        pytest.param((), "check that a seed in the token is running", id="nobody-answers"),
        pytest.param(("--approve",), "`esnode cluster approve ", id="waits-for-a-word"),
    ],
)
def test_rejected_join_exits_1_with_advice(
    founded: Machine, tmp_path: Path, options: tuple[str, ...], message: str
) -> None:
    token = token_of(founded, *options)
    second = Machine(tmp_path / "second")
    status, document = joined_answer("gpu-02")
    waits = document | {"admitted": False, "detail": "no member has let it in yet"}
    answers: dict[str, Any] = {
        f"/v1/control/cluster/{order}": (status, waits) for order in ("join", "rejoin")
    }
    with fake_agent(second.state, answers=answers):
        result = second.run("join", "--name", "gpu-02", typed=token)
        as_json = second.run("join", "--name", "gpu-02", "--json", typed=token)

    assert (result.exit_code, as_json.exit_code) == (1, 1), result.output
    assert message in result.output
    assert json.loads(as_json.stdout)["admitted"] is False


def test_join_does_not_write_under_an_agent_without_control_socket(
    founded: Machine, tmp_path: Path
) -> None:
    token = token_of(founded)
    second = Machine(tmp_path / "second")
    held = StateDirectory(second.state)

    result = second.run("join", "--name", "gpu-02", typed=token)
    held.close()

    assert result.exit_code == 3
    assert "has no control socket" in result.output
    assert not (second.state / "identity").exists()


@pytest.mark.parametrize(
    ("words", "line"),
    [
        pytest.param(("--name", "cpu-01"), "does not begin with 'gpu-'", id="prefix"),
        pytest.param(("--name", "gpu-01"), "is node gpu-01", id="allowed"),
    ],
)
def test_an_invite_for_some_names_refuses_others(
    founded: Machine, tmp_path: Path, words: tuple[str, ...], line: str
) -> None:
    token = token_of(founded, "--name-prefix", "gpu-")

    result = Machine(tmp_path / "second").run("join", *words, typed=token)

    assert line in result.output
    assert len(result.output.splitlines()) <= 2


def test_existing_member_cannot_join_again(founded: Machine) -> None:
    key = founded.node().signer.public_key

    result = founded.run("join", "--name", "gpu-09", typed=token_of(founded))

    assert result.exit_code == 2
    assert "this machine is gpu-01 of cluster lab (" in result.output
    assert founded.node().signer.public_key == key


def test_rejoin_after_leave_keeps_the_node_key(founded: Machine) -> None:
    key = founded.node().signer.public_key
    (founded.state / "identity" / "left").touch()

    result = founded.run("join")

    assert result.exit_code == 0, result.output
    assert founded.node().signer.public_key == key
    assert not (founded.state / "identity" / "left").exists()


def test_rejoin_with_a_new_token_renews_the_identity(founded: Machine) -> None:
    before = founded.node()
    assert before.seeds == ()
    (founded.state / "identity" / "left").touch()

    result = founded.run("join", typed=token_of(founded))

    assert result.exit_code == 0, result.output
    after = founded.node()
    assert after.signer.public_key == before.signer.public_key
    assert after.identity.name == "gpu-01"
    assert after.identity.serial != before.identity.serial
    # From the new token, since members' addresses can change.
    assert after.seeds == ("10.0.0.1:7947",)
    assert not (founded.state / "identity" / "left").exists()


def test_join_without_token_requires_a_previous_cluster(machine: Machine) -> None:
    result = machine.run("join")

    assert result.exit_code == 2
    assert "this machine has no cluster to rejoin; join needs a TOKEN" in result.output


def test_a_stopped_node_is_renewed_and_keeps_its_key(founded: Machine) -> None:
    before = founded.node()

    result = founded.run("renew", typed=token_of(founded))

    assert result.exit_code == 0, result.output
    assert result.output.startswith("renewed until ")
    after = founded.node()
    assert after.signer.public_key == before.signer.public_key
    assert after.identity.serial != before.identity.serial


def test_an_invite_of_another_cluster_renews_nothing(founded: Machine, tmp_path: Path) -> None:
    other = Machine(tmp_path / "other")
    other.run("init", "lab", "--keys-only")

    result = founded.run("renew", typed=token_of(other))

    assert result.exit_code == 2
    assert "this node belongs to lab" in result.output


def leaving(agent: FakeAgent) -> None:
    agent.answers["/v1/control/cluster/leave"] = (
        200,
        {"schema": "esnode.cluster_leave/1", "informed": 3},
    )


def test_leave_reports_how_many_members_confirmed(founded: Machine) -> None:
    with fake_agent(founded.state) as agent:
        leaving(agent)
        result = founded.run("leave", "--yes")

    assert result.exit_code == 0, result.output
    assert "this machine has left; 3 members confirmed it" in result.output


def test_leave_needs_a_terminal_or_yes_flag(founded: Machine) -> None:
    with fake_agent(founded.state) as agent:
        leaving(agent)
        result = founded.run("leave")

    assert result.exit_code == 2
    assert "pass --yes" in result.output
    assert agent.orders == []


def test_leave_needs_an_agent_to_tell_the_others(founded: Machine) -> None:
    result = founded.run("leave", "--yes")

    assert result.exit_code == 3
    assert "only a running agent can leave" in result.output
    assert "esnode cluster recover NODE" in result.output


def test_command_to_a_remote_agent_is_refused(founded: Machine) -> None:
    result = founded.run("leave", "--yes", "--agent", "http://gpu-09:9100")

    assert result.exit_code == 2
    assert "this command needs the control socket" in result.output


@pytest.mark.parametrize(
    ("which", "kind", "name"),
    [
        pytest.param(("--node",), "node", "gpu-01", id="node"),
        pytest.param((), "node", "gpu-01", id="default"),
        pytest.param(("--operator",), "operator", "first", id="operator"),
        pytest.param(("--authority",), "authority", None, id="authority"),
    ],
)
def test_show_certificate_reads_the_identity_files(
    founded: Machine, which: tuple[str, ...], kind: str, name: str | None
) -> None:
    document = json.loads(founded.run("show-certificate", *which, "--json").stdout)
    text = founded.run("show-certificate", *which).stdout
    pem = founded.run("show-certificate", *which, "--pem").stdout

    assert (document["schema"], document["kind"]) == ("esnode.certificate/1", kind)
    assert document.get("name") == name
    assert document["validity"] == "current"
    assert document["serial"] in text
    assert pem.startswith("-----BEGIN CERTIFICATE-----")
    assert "PRIVATE" not in pem


def test_a_machine_in_no_cluster_has_no_certificate_to_show(machine: Machine) -> None:
    result = machine.run("show-certificate")

    assert result.exit_code == 2
    assert "this machine is not in a cluster" in result.output


def test_identity_that_cannot_be_examined_is_not_called_missing(founded: Machine, monkeypatch):
    fail_lookups(monkeypatch, founded.state / "identity")

    result = founded.run("show-certificate")

    assert result.exit_code == 2
    assert "identity: Input/output error" in result.output


@pytest.mark.skipif(os.geteuid() != 0, reason="only root writes as another user")
def test_root_writes_a_state_folder_as_its_owner(founded: Machine) -> None:
    # Other users cannot enter pytest's directories, so this test makes its own.
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        second = Machine(Path(folder) / "second")
        second.state.mkdir(mode=0o700)
        os.chown(second.state, 12345, 12345)

        result = second.run("join", "--name", "gpu-02", typed=token_of(founded))

        assert result.exit_code == 0, result.output
        identity = second.state / "identity"
        assert {path.stat().st_uid for path in (identity, *identity.iterdir())} == {12345}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root writes as another user")
def test_root_creates_a_cluster_in_the_stopped_services_default_folder(founded, monkeypatch):
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        second = Machine(Path(folder) / "second")
        second.state.mkdir(mode=0o700)
        os.chown(second.state, 12345, 12345)
        monkeypatch.setattr(import_module("esnode.config.load"), "SYSTEM_STATE_DIR", second.state)

        first = second.run("init", "other", "--name", "gpu-02", ESNODE_STATE_DIR=None)
        again = second.run("init", "other", "--name", "gpu-02", ESNODE_STATE_DIR=None)

        assert first.exit_code == 0, first.output
        assert (second.state / "identity").stat().st_uid == 12345
        assert "gpu-02" in again.output
        assert "chown" not in again.output


def test_join_with_name_but_no_token_asks_for_the_token(machine: Machine) -> None:
    result = machine.run("join", "--name", "n4")

    assert result.exit_code == 2
    assert "join needs a TOKEN" in result.output

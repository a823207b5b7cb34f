"""`esnode cluster init` creates a cluster, and `invite` issues tokens for new nodes."""

import json
import re
import stat
from pathlib import Path

import pytest

from cluster.base.files import OPERATOR_KEY
from cluster.identity.credentials import load_operator
from cluster.identity.enrolment import open_invite
from cluster.identity.tokens import parse_token
from esnode.config.load import load
from tests.support.builders.cluster_documents import node, status_document
from tests.support.fakes.agent_api import fake_agent, joined_answer, of_cluster
from tests.support.harness.cluster.cluster_machines import Machine, found, new_machine


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return new_machine(tmp_path, monkeypatch)


@pytest.fixture
def founded(machine: Machine) -> Machine:
    return found(machine)


def test_init_creates_keys_and_the_first_node(machine: Machine) -> None:
    result = machine.run("init", "lab", "--rack", "r07", "--name", "gpu-01")

    assert result.exit_code == 0, result.output
    operator = load_operator(machine.keys)
    own = machine.node()
    assert operator.authority_keys is not None
    assert operator.operator_keys is not None
    assert own.authority.cluster_id == operator.authority.cluster_id
    assert (own.identity.name, own.identity.rack) == ("gpu-01", "r07")
    assert own.identity.rights.terms.may_found
    assert f"cluster lab ({operator.authority.cluster_id.short}) created" in result.output
    assert "  esnode cluster invite --rack r07 --ttl 24h --cluster lab\n" in result.output


def test_init_prints_next_steps_with_the_given_directories(
    machine: Machine, tmp_path: Path
) -> None:
    state, keys = str(tmp_path / "its state"), str(tmp_path / "keys")

    result = machine.run(
        "init", "lab", "--name", "n1", "--state-dir", state, "--operator-dir", keys
    )

    assert (
        f"  esnode cluster invite --rack r01 --ttl 24h --operator-dir {keys} --state-dir '{state}'"
        in result.output.splitlines()
    )
    assert f"  esnode cluster status --state-dir '{state}'" in result.output.splitlines()


def test_invite_without_an_agent_suggests_state_dir(founded: Machine) -> None:
    result = founded.run("invite", "--rack", "r01")

    assert result.exit_code == 2
    assert "pass the agent's --state-dir" in result.output


def test_init_json_names_the_cluster_and_node(machine: Machine) -> None:
    document = json.loads(machine.run("init", "lab", "--name", "gpu-01", "--json").stdout)

    assert document["schema"] == "esnode.cluster_init/1"
    assert document["node"]["id"] == str(machine.node().identity.node_id)
    assert document["operator_folder"] == str(machine.keys)


def test_key_files_are_owner_only(founded: Machine) -> None:
    for folder in (founded.keys, founded.state / "identity"):
        assert stat.S_IMODE(folder.stat().st_mode) == 0o700
        assert {stat.S_IMODE(file.stat().st_mode) for file in folder.iterdir()} == {0o600}


def test_second_init_reports_existing_cluster_and_changes_nothing(founded: Machine) -> None:
    before = {path: path.read_bytes() for path in founded.keys.iterdir()}

    again = founded.run("init", "lab", "--name", "gpu-01")
    other = founded.run("init", "lab2", "--name", "gpu-01")

    assert again.exit_code == other.exit_code == 2
    assert "this machine is gpu-01 of cluster lab (" in again.output
    assert "this machine is gpu-01 of cluster lab (" in other.output
    assert {path: path.read_bytes() for path in founded.keys.iterdir()} == before
    assert not (founded.home / ".config" / "esnode" / "lab2").exists()


def test_a_cluster_whose_nodes_were_lost_is_founded_again_with_its_keys(founded: Machine) -> None:
    (founded.state / "identity").rename(founded.state / "lost")
    cluster_id = load_operator(founded.keys).authority.cluster_id

    refused = founded.run("init", "lab", "--name", "gpu-02")
    result = founded.run("init", "lab", "--name", "gpu-02", "--found-again")

    assert refused.exit_code == 1
    assert "`esnode cluster init lab --found-again` if all nodes were lost" in refused.output
    assert result.exit_code == 0, result.output
    assert founded.node().identity.cluster_id == cluster_id


def test_an_init_whose_node_cannot_be_written_leaves_no_keys(machine: Machine) -> None:
    machine.state.write_text("a file where a folder should be")

    result = machine.run("init", "lab", "--name", "gpu-01")

    assert result.exit_code == 1
    assert len(result.output.splitlines()) == 1
    assert str(machine.state) in result.output
    assert not machine.keys.exists()


def test_init_refused_by_the_agent_leaves_no_keys(machine: Machine) -> None:
    refusal = (409, {"error": "this agent is a node already", "code": "is-node"})
    with fake_agent(machine.state, answers={"/v1/control/cluster/join": refusal}):
        result = machine.run("init", "lab", "--name", "gpu-01")

    assert (result.exit_code, result.output) == (1, "esnode: this agent is a node already\n")
    assert not machine.keys.exists()


def test_init_with_unknown_outcome_keeps_the_keys(machine: Machine) -> None:
    broken = (500, {"error": "the disk is full", "code": "failed"})
    with fake_agent(machine.state, answers={"/v1/control/cluster/join": broken}):
        result = machine.run("init", "lab", "--name", "gpu-01")

    assert result.exit_code == 1
    assert "check `esnode cluster status` to see whether the node joined" in result.output
    assert (machine.keys / OPERATOR_KEY).exists()


def test_init_sends_a_founding_invite_to_a_running_agent(machine: Machine) -> None:
    answers = {"/v1/control/cluster/join": joined_answer()}
    with fake_agent(machine.state, answers=answers) as agent:
        result = machine.run("init", "lab", "--name", "gpu-01")

    assert result.exit_code == 0, result.output
    ((path, order),) = agent.orders
    rights = open_invite(parse_token(order["token"])).rights
    assert (path, order["name"]) == ("/v1/control/cluster/join", "gpu-01")
    assert rights.terms.may_found
    assert rights.terms.uses == 1
    assert not (machine.state / "identity").exists()
    assert order["token"] not in result.output


def test_init_can_create_only_keys_for_a_remote_first_node(machine: Machine) -> None:
    result = machine.run("init", "lab", "--keys-only")
    founding = machine.run("invite", "--rack", "r01", "--founding")

    assert result.exit_code == 0, result.output
    assert not machine.state.exists()
    terms = open_invite(parse_token(founding.stdout)).rights.terms
    assert (terms.may_found, terms.uses) == (True, 1)


@pytest.mark.parametrize(
    ("words", "line"),
    [
        pytest.param(("init", "My_Lab"), "try 'my-lab'", id="cluster"),
        pytest.param(("init", "lab", "--rack", "r_1"), "rack 'r_1' must be letters", id="rack"),
        pytest.param(("init", "lab", "--name", "a..b"), "node name 'a..b' must be", id="node"),
        pytest.param(
            ("init", "lab", "--keys-only", "--found-again"), "choose one", id="contradiction"
        ),
        pytest.param(("invite", "--rack", "r01", "--ttl", "24"), "has no unit", id="ttl"),
        pytest.param(
            ("invite", "--rack", "r01", "--ttl", "99999d"),
            "--ttl: '99999d' is more than ten years (3650d)",
            id="ttl-for-ever",
        ),
        pytest.param(("invite", "--rack", "r01"), "no operator keys in", id="no-keys"),
        pytest.param(("join", "hello"), "not an invite token", id="token"),
        pytest.param(("join", "-"), "standard input holds no token", id="nothing-typed"),
        pytest.param(("join", "--token-file", "nowhere"), "No such file", id="no-token-file"),
    ],
)
def test_usage_error_is_one_line_with_exit_code_2(
    machine: Machine, words: tuple[str, ...], line: str
) -> None:
    result = machine.run(*words)

    assert result.exit_code == 2, result.output
    assert line in result.output
    assert len(result.output.splitlines()) == 1


def test_init_without_a_home_directory_gives_advice(machine: Machine) -> None:
    result = machine.run("init", "lab", "--name", "a", HOME="", XDG_CONFIG_HOME="/proc/nowhere")

    assert result.exit_code == 1
    assert len(result.output.splitlines()) == 1
    assert "/proc/nowhere" in result.output


def test_a_relative_folder_in_the_environment_is_ignored(machine: Machine) -> None:
    result = machine.run("init", "lab", "--keys-only", XDG_CONFIG_HOME="here")

    assert result.exit_code == 0, result.output
    assert machine.keys.is_dir()


def test_invite_prints_token_on_stdout_and_terms_on_stderr(founded: Machine) -> None:
    result = founded.run(
        "invite", "--rack", "r02", "--ttl", "2h", "--uses", "16", "--name-prefix", "gpu-",
        "--approve", "--seed", "10.0.0.1:7947", "--seed", "[fd00::1]:7947",
    )  # fmt: skip

    assert re.fullmatch(r"esnode-invite-1\.[A-Za-z0-9_-]+\n", result.stdout)
    opened = open_invite(parse_token(result.stdout))
    terms = opened.rights.terms
    assert opened.seeds == ("10.0.0.1:7947", "[fd00::1]:7947")
    assert opened.rights.racks == ("r02",)
    assert (terms.uses, terms.name_prefix, terms.needs_approval) == (16, "gpu-", True)
    assert f"invite {opened.rights.serial:x} to rack r02 of lab: 16 machines named gpu-..." in (
        result.stderr
    )


def test_invite_seeds_list_the_local_node_first(founded: Machine) -> None:
    keys = load_operator(founded.keys).authority_keys
    assert keys is not None
    document = of_cluster(
        keys,
        status_document(
            node("b", address="10.0.0.2:7947"),
            node("c", state="failed", address="10.0.0.3:7947"),
            node("d", is_asked=True, address="10.0.0.4:7947"),
            node("e", address=None),
            node("a", address="10.0.0.1:7947"),
        ),
    )
    with fake_agent(founded.state, answers={"/v1/cluster": (200, document)}) as agent:
        result = founded.run("invite", "--rack", "r01", ESNODE_AGENT=agent.url)

    assert parse_token(result.stdout).seeds == ("10.0.0.4:7947", "10.0.0.1:7947", "10.0.0.2:7947")


@pytest.mark.parametrize(
    ("nodes", "is_ours", "line"),
    [
        pytest.param([node("a")], False, "the agent is in cluster prod-a (7c1e", id="foreign"),
        pytest.param([node("a", address=None)], True, "knows no member's address", id="unknown"),
    ],
)
def test_invite_without_known_members_suggests_seed_option(
    founded: Machine, nodes: list[dict[str, object]], is_ours: bool, line: str
) -> None:
    document = status_document(*nodes)
    keys = load_operator(founded.keys).authority_keys
    assert keys is not None
    served = of_cluster(keys, document) if is_ours else document
    with fake_agent(founded.state, answers={"/v1/cluster": (200, served)}) as agent:
        result = founded.run("invite", "--rack", "r01", ESNODE_AGENT=agent.url)

    assert (result.exit_code, result.stdout) == (2, "")
    assert line in result.stderr
    assert "--seed HOST:PORT" in result.stderr


@pytest.mark.parametrize(
    ("written", "seed"),
    [
        ("gpu-01", "gpu-01:7947"),
        ("10.0.0.1", "10.0.0.1:7947"),
        ("[fd00::25]", "[fd00::25]:7947"),
        ("fd00::25", "[fd00::25]:7947"),
        ("fd00::1:2a", "[fd00::1:2a]:7947"),
        ("gpu-01:8000", "gpu-01:8000"),
    ],
)
def test_seed_without_a_port_gets_the_default(founded: Machine, written: str, seed: str) -> None:
    result = founded.run("invite", "--rack", "r01", "--seed", written)

    assert result.exit_code == 0, result.output
    assert parse_token(result.stdout).seeds == (seed,)
    loaded = load(flags={"cluster_seeds": written}, environment={}, file=None)
    assert loaded.config.cluster_seeds == (seed,)


@pytest.mark.parametrize("written", ["fd00::25:7947", "7947", "gpu-01:", "http://gpu-01"])
def test_invite_refuses_an_ambiguous_or_malformed_seed(founded: Machine, written: str) -> None:
    result = founded.run("invite", "--rack", "r01", "--seed", written)

    assert (result.exit_code, result.stdout) == (2, "")
    assert "is not HOST:PORT" in result.stderr


def test_invite_without_authority_key_names_the_missing_file(founded: Machine) -> None:
    (founded.keys / "authority.key").unlink()

    result = founded.run("invite", "--rack", "r01", "--seed", "a:1")

    assert result.exit_code == 2
    assert f"{founded.keys}: authority.key is missing" in result.output


def test_keys_of_two_clusters_require_choosing_one(founded: Machine) -> None:
    founded.run("init", "other", "--keys-only")

    unsaid = founded.run("invite", "--rack", "r01", "--seed", "a:1")
    said = founded.run("invite", "--rack", "r01", "--seed", "a:1", "--cluster", "other")

    assert unsaid.exit_code == 2
    assert "keys of several clusters" in unsaid.output
    assert "lab, other; choose with --cluster" in unsaid.output
    assert open_invite(parse_token(said.stdout)).authority.name == "other"

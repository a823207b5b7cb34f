"""Tests which agent a command talks to, given its options, the environment and the state
directories.
"""

from contextlib import closing
from importlib import import_module

import pytest

from esnode.base.state_dir import StateDirectory
from esnode.client import AgentStopped, fetch
from esnode.connection import AgentNotFound, ConnectionFailed, InvalidTarget, open_endpoint


@pytest.fixture
def shown(tmp_path, monkeypatch):
    """Return a function that gives the address of the agent which `open_endpoint` selects.

    The PATH has no ssh, so an SSH target gives that error.
    """
    monkeypatch.setenv("PATH", str(tmp_path))

    def select(file="", environment=None, **arguments):
        (tmp_path / "esnode.toml").write_text(file)
        arguments |= {"config_file": tmp_path / "esnode.toml", "environment": environment or {}}
        try:
            with open_endpoint(**arguments) as endpoint:
                return endpoint.shown
        except ConnectionFailed as error:
            return str(error)

    return select


SSH = "cannot run ssh: No such file or directory; install it, or add it to PATH"
REMOTE_FILE = 'socket = "ssh://node"\nstate_dir = "/file"\n'


@pytest.mark.parametrize(
    ("file", "environment", "arguments", "expected"),
    [
        ('state_dir = "/file"\nunknown = 1', {}, {}, "/file/agent.sock"),
        (REMOTE_FILE, {}, {}, SSH),
        (REMOTE_FILE, {}, {"read_only": True}, SSH),
        (REMOTE_FILE, {}, {"socket": ""}, "/file/agent.sock"),
        (REMOTE_FILE, {}, {"state_dir": "/flag"}, "/flag/agent.sock"),
        (REMOTE_FILE, {"ESNODE_STATE_DIR": "/variable"}, {}, "/variable/agent.sock"),
        (REMOTE_FILE, {"ESNODE_SOCKET": "/variable.sock"}, {}, "/variable.sock"),
        (REMOTE_FILE, {"ESNODE_SOCKET": "/variable.sock"}, {"socket": "/flag.sock"}, "/flag.sock"),
        (REMOTE_FILE, {"ESNODE_AGENT": "a:1"}, {"read_only": True}, "http://a:1"),
        (REMOTE_FILE, {"ESNODE_AGENT": "a:1"}, {}, SSH),
        (REMOTE_FILE, {}, {"agent_url": "a:1", "read_only": True}, "http://a:1"),
        ('listen_address = "[::]:9200"', {}, {"read_only": True}, "http://[::1]:9200"),
    ],
)
def test_source_of_higher_precedence_selects_the_agent(
    shown, file, environment, arguments, expected
):
    assert shown(file, environment, **arguments) == expected


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"socket": "http://a"}, "^--socket must be a path"),
        ({"socket": "kubernetes://"}, "needs a namespace"),
        ({"file": 'socket = "ssh://-x"'}, "esnode.toml: socket has an invalid host"),
        ({"environment": {"ESNODE_SOCKET": "ssh://a:b"}}, "^ESNODE_SOCKET has an invalid port"),
        ({"environment": {"ESNODE_SOCKET": "ssh://a", "ESNODE_STATE_DIR": "/b"}}, "unset one"),
        ({"environment": {"ESNODE_LISTEN_ADDRESS": "x"}}, "ESNODE_LISTEN_ADDRESS"),
        ({"agent_url": "a:1"}, "--agent is for read-only"),
    ],
)
def test_invalid_target_names_its_source(shown, arguments, message):
    with pytest.raises(InvalidTarget, match=message):
        shown(**arguments)


def test_state_directory_without_an_agent_raises_agent_not_found(shown, tmp_path):
    with pytest.raises(AgentNotFound, match="no agent runs in"):
        shown(state_dir=tmp_path, read_only=True)


@pytest.fixture
def own_folder(tmp_path, monkeypatch):
    """The default state directory of an ordinary user, on a machine with a system agent."""
    (tmp_path / "system").mkdir()
    (tmp_path / "system/agent.sock").touch()
    monkeypatch.setattr(
        import_module("esnode.config.load"), "SYSTEM_STATE_DIR", tmp_path / "system"
    )
    monkeypatch.setattr("cluster.base.system.user_id", lambda: 1000)
    StateDirectory(tmp_path / "esnode").close()
    return tmp_path / "esnode"


def test_leftover_directory_hides_the_system_agent_only_while_it_is_in_use(shown, own_folder):
    environment = {"XDG_STATE_HOME": str(own_folder.parent)}

    with closing(StateDirectory(own_folder)):
        assert shown(environment=environment) == f"{own_folder}/agent.sock"
    assert shown(environment=environment) == f"{own_folder.parent}/system/agent.sock"


@pytest.mark.parametrize(
    ("path", "state"),
    [
        ("identity/node.key", "a cluster identity"),
        ("jobs/journal.log", "jobs"),
        ("policy/profiles.json", "policies"),
    ],
)
def test_stopped_agent_with_state_stays_selected_and_the_error_names_the_other(
    own_folder, path, state
):
    (own_folder / path).parent.mkdir()
    (own_folder / path).touch()
    (file := own_folder / "esnode.toml").touch()
    environment = {"XDG_STATE_HOME": str(own_folder.parent)}

    with (
        open_endpoint(config_file=file, environment=environment) as endpoint,
        pytest.raises(AgentStopped) as raised,
    ):
        fetch(endpoint, "/status")

    assert f"your own agent has {state}." in str(raised.value)
    assert f"`--state-dir {own_folder.parent}/system`" in str(raised.value)


def test_reads_find_an_agent_in_the_default_folder_on_another_port(tmp_path, monkeypatch):
    folder = tmp_path / "esnode"
    monkeypatch.setattr(import_module("esnode.config.load"), "SYSTEM_STATE_DIR", folder)
    (tmp_path / "empty.toml").touch()
    environment = {"XDG_STATE_HOME": str(tmp_path), "ESNODE_CONFIG": str(tmp_path / "empty.toml")}

    with closing(StateDirectory(folder)) as state:
        state.announce(["http://127.0.0.1:9200"], "0.8.0")
        with open_endpoint(environment=environment, read_only=True) as endpoint:
            assert endpoint.base_url == "http://127.0.0.1:9200"

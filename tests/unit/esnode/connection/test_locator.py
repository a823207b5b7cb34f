"""Which agent `open_endpoint` selects."""

import pytest

from esnode.connection import AgentNotFound, ConnectionFailed, InvalidTarget, open_endpoint


@pytest.fixture
def shown(tmp_path, monkeypatch):
    """Return the selected address. There is no ssh, so an SSH target gives that error."""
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

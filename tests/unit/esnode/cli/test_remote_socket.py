"""Commands and settings around a remote `--socket`. There is no ssh on the PATH."""

import sys

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.config.load import load


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    for name in ("PATH", "HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    for name in ("AGENT", "CONFIG", "SOCKET", "STATE_DIR"):
        monkeypatch.delenv(f"ESNODE_{name}", raising=False)
    monkeypatch.setattr(sys.modules[load.__module__], "SYSTEM_FILE", tmp_path / "none")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def run(line):
    return CliRunner().invoke(cli, line.split(), prog_name="esnode")


@pytest.mark.parametrize(
    "command",
    [
        "audit tail", "audit verify", "node overview", "diagnostics", "power meter test",
        "power calibrate -- true", "simulated show", "cluster show-certificate", "config show",
        "config set log_level=debug", "enable-metric-set app", "cluster auto-join --invites .",
        "cluster kubernetes cleanup", "history --import .", "agent", "demo",
    ],
)  # fmt: skip
def test_command_for_the_node_is_refused_in_one_line(home, command):
    result = run(f"--socket ssh://node --state-dir {home}/state {command}")

    (line,) = result.stderr.splitlines()
    assert line.endswith("but --socket selects a remote agent; run it on the node")
    assert result.exit_code == 2
    assert not list(home.iterdir())


@pytest.mark.parametrize("command", ["status", "nodes", "control pause", "console --once", "why a"])
def test_missing_ssh_exits_with_3(command):
    result = run(f"{command} --socket ssh://node")

    assert result.stderr.startswith("esnode: cannot run ssh")
    assert result.exit_code == 3


def test_setting_goes_to_the_users_file_and_is_checked(home):
    assert "invalid host" in run("config set socket=ssh://-x").stderr
    assert run("config set socket=ssh://node").exit_code == 0

    assert (home / "esnode/esnode.toml").read_text() == 'socket = "ssh://node"\n'
    assert "cannot run ssh" in run("power gate").stderr


def test_gate_checks_its_own_node_despite_the_setting_in_the_agents_file(home):
    (home / "esnode.toml").write_text(f'socket = "ssh://node"\nstate_dir = "{home}"\n')

    assert f"no agent answers at {home}/agent.sock" in run("power gate --timeout 0.1").stderr


def test_invalid_url_does_not_stop_an_agent(home):
    (home / "esnode.toml").write_text('socket = "ssh://-x"\n')

    assert load(flags={}, environment={}, file=home / "esnode.toml").config.socket == "ssh://-x"

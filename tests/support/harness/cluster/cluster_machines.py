"""Runs `esnode cluster` and `esnode power` in process, with a home and a state folder."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from cluster.identity.credentials import load_node
from cluster.identity.enrolment import NodeKeys
from esnode.cli import cli


class Machine:
    """A machine's home and state directories, in which a test runs commands."""

    def __init__(self, folder: Path) -> None:
        self.home = folder / "home"
        self.home.mkdir(parents=True, exist_ok=True)
        self.state = folder / "state"
        self.agent_url = "http://127.0.0.1:9"

    def run(self, *words: str, typed: str = "", **environment: str | None) -> Result:
        return self._type(("cluster", *words), typed, environment)

    def esnode(self, *words: str) -> Result:
        return self._type(words, "", {})

    def power(self, *words: str, typed: str = "", **environment: str | None) -> Result:
        return self._type(("power", *words), typed, environment)

    def _type(
        self, words: tuple[str, ...], typed: str, environment: dict[str, str | None]
    ) -> Result:
        known: dict[str, str | None] = {
            "HOME": str(self.home),
            "XDG_CONFIG_HOME": None,
            "ESNODE_STATE_DIR": str(self.state),
            "ESNODE_AGENT": self.agent_url,
            **environment,
        }
        return CliRunner().invoke(cli, list(words), input=typed, env=known, prog_name="esnode")

    @property
    def keys(self) -> Path:
        return self.home / ".config" / "esnode" / "lab"

    def node(self) -> NodeKeys:
        return load_node(self.state / "identity")


def new_machine(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """Return a machine with an empty configuration file."""
    (folder / "empty.toml").touch()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("ESNODE_CONFIG", str(folder / "empty.toml"))
    return Machine(folder / "first")


def found(machine: Machine) -> Machine:
    """Create a cluster with this machine as its first node."""
    result = machine.run("init", "lab", "--name", "gpu-01")
    assert result.exit_code == 0, result.output
    return machine


def token_of(machine: Machine, *words: str) -> str:
    """Return an invite token for rack r01."""
    result = machine.run("invite", "--rack", "r01", "--seed", "10.0.0.1:7947", *words)
    assert result.exit_code == 0, result.output
    return result.stdout

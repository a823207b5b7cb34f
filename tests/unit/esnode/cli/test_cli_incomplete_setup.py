"""Commands work despite an invalid configuration, or a state directory without an agent."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from esnode.agent.api.status import describe
from esnode.cli import cli
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.scheduler import CollectorScheduler
from tests.support.fakes.agent_api import fake_agent

STATUS = describe(
    Snapshot(taken_at_seconds=1.0, sequence=1),
    hostname="node-07",
    unix_seconds=1_800_000_000.0,
    uptime_seconds=90061.0,
)


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Isolate the test from the host's configuration file and environment variables."""
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))
    monkeypatch.delenv("ESNODE_AGENT", raising=False)


def run(*words: str, **environment: str) -> Result:
    return CliRunner().invoke(cli, list(words), env=environment, prog_name="esnode")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param("scrape_intervall = '5s'", "unknown key 'scrape_intervall'", id="unknown-key"),
        pytest.param("scrape_interval: 5s", "is not valid TOML", id="not-toml"),
        pytest.param("hardware = 'simulatd:h100x8'", "is not auto or simulated", id="bad-value"),
    ],
)
def test_config_error_does_not_block_commands_to_a_running_agent(
    tmp_path: Path, text: str, message: str
) -> None:
    file = tmp_path / "wrong.toml"
    file.write_text(f"{text}\n")

    with fake_agent(tmp_path / "state", answers={"/status": (200, dict(STATUS))}) as agent:
        at = {"ESNODE_LISTEN_ADDRESS": agent.url.removeprefix("http://")}
        asked = run("status", "--config", str(file), **at)
        begun = run("agent", "--config", str(file), **at)

    assert asked.exit_code == 0, asked.output
    assert asked.stderr.startswith("esnode: ignored: ")
    assert asked.stderr.count("\n") == 1
    assert message in asked.stderr
    assert begun.exit_code == 2


def test_valid_config_keys_apply_despite_an_invalid_one(tmp_path: Path) -> None:
    file = tmp_path / "wrong.toml"

    with fake_agent(tmp_path / "state", answers={"/status": (200, dict(STATUS))}) as agent:
        address = agent.url.removeprefix("http://")
        file.write_text(f"listen_address = '{address}'\nlisten = 3\n")
        asked = run("status", "--config", str(file))

    assert asked.exit_code == 0, asked.output


def test_diagnostics_need_no_agent_in_the_folder_that_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nothing_read = CollectorScheduler(clock=lambda: 0.0).reading()
    monkeypatch.setattr("esnode.cli.diagnostics.read_once", lambda _: nothing_read)

    result = run("diagnostics", "--json", "--state-dir", str(tmp_path))

    agent, *others = json.loads(result.stdout)["checks"]
    assert agent["state"] == "note"
    assert f"no agent runs in {tmp_path}" in agent["detail"]
    assert others

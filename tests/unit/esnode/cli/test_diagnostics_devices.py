"""`esnode diagnostics` fails for a device that is down, and names the device and the reason."""

import re

from click.testing import CliRunner

from esnode import __version__
from esnode.cli import cli
from esnode.cli.checks import Check
from esnode.cli.diagnostics import check_agent, read_once
from esnode.config import Config

NO_AGENT = Check(subject="agent", state="note", detail="not reachable")


def test_lost_gpu_fails_the_diagnostics(tmp_path, monkeypatch):
    (tmp_path / "esnode.toml").write_text('hardware = "simulated:h100x2"\n')
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "esnode.toml"))
    monkeypatch.setenv("ESNODE_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setattr("esnode.cli.diagnostics.check_agent", lambda url: [NO_AGENT])
    # The first reading creates the simulated machine.
    read_once(Config(hardware="simulated:h100x2", state_dir=str(tmp_path / "state")))
    injected = CliRunner().invoke(cli, ["simulated", "fault", "1", "lost"])
    assert injected.exit_code == 0, injected.output

    result = CliRunner().invoke(cli, ["diagnostics"])

    assert result.exit_code == 1, result.output
    assert re.search(r"BROKEN +GPU 1 +is down: \S", result.stdout)
    assert re.search(r"Failed checks: .*GPU 1", result.stdout)


def test_gpus_and_sources_that_only_the_agent_cannot_read_are_broken(monkeypatch):
    status = {
        "agent_version": __version__,
        "gpus": [
            {"uuid": "GPU-a", "gpu": "0", "up": True, "reason": ""},
            {"uuid": "GPU-b", "gpu": "1", "up": False, "reason": "fell off the bus"},
        ],
        "sources": [
            {"collector": "gpu", "target": "GPU-b", "state": "failed", "reason": "no answer"},
            {"collector": "ipmi", "target": "", "state": "stalled", "reason": "timed out"},
            {"collector": "rdma", "target": "", "state": "unavailable", "reason": "no device"},
        ],
    }
    monkeypatch.setattr("esnode.client.fetch_status", lambda url: status)

    broken = [check for check in check_agent("unused") if check.state == "broken"]

    assert [(check.subject.strip(), check.detail) for check in broken] == [
        ("GPU 1", "is down: fell off the bus"),
        ("source ipmi", "timed out"),
    ]

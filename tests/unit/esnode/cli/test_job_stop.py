"""Ending several jobs with one command."""

from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from esnode import client
from esnode.cli import cli
from esnode.client import AgentEndpoint, AgentRefused


@pytest.mark.parametrize("command", ["stop", "cancel"])
def test_stop_continues_past_an_already_ended_job(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(
        endpoint: AgentEndpoint, path: str, *, order: object = None, **_: object
    ) -> dict[str, Any]:
        if path.startswith("/v1/jobs?"):
            return {"jobs": [{"id": job, "phase": "running"} for job in ("a", "over", "b")]}
        if order is None:
            return {"phase": "ended"}
        job = path.split("/")[-2]
        if job == "over":
            raise AgentRefused("job over has ended", status=409, code="refused")
        return {"name": job, "state": "stopping", "phase": "stopping"}

    monkeypatch.setattr(client, "request_document", ask)

    order = ["job", command, "--state-dir", str(tmp_path), "a", "over", "b"]
    result = CliRunner().invoke(cli, order)

    assert result.output.splitlines() == [
        "esnode: job over has ended",
        "job a (a) is stopping",
        "job b (b) is stopping",
    ]
    assert result.exit_code == 1


@pytest.mark.parametrize("command", ["stop", "cancel"])
def test_unconfirmed_stop_is_a_warning(command, tmp_path, monkeypatch):
    def ask(endpoint, path, **_):
        if path.startswith("/v1/jobs?"):
            return {"jobs": [{"id": "a", "phase": "running"}]}
        return {"name": "a", "state": "stopping", "phase": "stopping", "stop_warning": "no peer"}

    monkeypatch.setattr(client, "request_document", ask)

    result = CliRunner().invoke(cli, ["job", command, "--state-dir", str(tmp_path), "a"])

    assert "warning: job a: no peer" in result.output
    assert result.exit_code == 0

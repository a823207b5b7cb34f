"""A command that waits for a job reports an unreachable agent only once."""

import time
from typing import Any

import pytest

from esnode.cli.jobs.submit import command as submit
from esnode.client import AgentEndpoint, AgentUnreachable, socket_endpoint
from esnode.sdk.base.session import Session


def test_wait_reports_an_unreachable_agent_once(
    tmp_path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fetch(endpoint: AgentEndpoint, job_id: str) -> dict[str, Any]:
        if answers:
            return {"id": job_id, "phase": answers.pop(), "state": "running", "result": None}
        raise AgentUnreachable

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 4:
            answers.append("ended")

    answers, pauses = ["running"], list[float]()
    monkeypatch.setattr(submit, "fetch_job", fetch)
    monkeypatch.setattr(time, "sleep", pause)

    submit.wait(Session(socket_endpoint(tmp_path / "absent")), {"id": "j"})

    assert capsys.readouterr().err == "running ...\nthe agent does not answer ...\n"

"""Waiting for the end of a job from outside."""

import time
from typing import Any

import pytest

from esnode.cli.job import submit
from esnode.client import AgentEndpoint, AgentUnreachable


def test_wait_reports_an_unreachable_agent_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fetch(endpoint: AgentEndpoint, job_id: str) -> dict[str, Any]:
        if answers:
            return {"phase": answers.pop(), "state": "running"}
        raise AgentUnreachable

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 4:
            answers.append("ended")

    answers, pauses = ["running"], list[float]()
    monkeypatch.setattr(submit, "fetch_job", fetch)
    monkeypatch.setattr(time, "sleep", pause)

    submit._wait(AgentEndpoint(base_url="http://localhost"), "j")

    assert capsys.readouterr().err == "running ...\nthe agent does not answer ...\n"

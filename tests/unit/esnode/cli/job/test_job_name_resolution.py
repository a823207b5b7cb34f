"""Which job a word means: people type a name, and the same name runs again and again."""

from typing import Any

import pytest

from esnode import client
from esnode.cli.job.client import find_job
from esnode.client import AgentEndpoint


def job(job_id: str, phase: str, name: str = "ticker") -> dict[str, Any]:
    return {"id": job_id, "name": name, "phase": phase}


@pytest.mark.parametrize(
    ("jobs", "word", "meant"),
    [
        pytest.param([job("01a", "ended"), job("01b", "gone")], "ticker", "01b", id="latest"),
        pytest.param([job("01a", "running"), job("01b", "ended")], "ticker", "01a", id="live"),
        pytest.param([job("01a", "ended"), job("01b", "gone")], "01a", "01a", id="its id"),
        pytest.param([job("01abc", "ended"), job("02", "gone")], "abc", "01abc", id="end of id"),
    ],
)
def test_name_or_id_resolves_to_one_job(
    monkeypatch: pytest.MonkeyPatch, jobs: list[dict[str, Any]], word: str, meant: str
) -> None:
    monkeypatch.setattr(client, "request_document", lambda *_, **__: {"jobs": jobs})

    assert find_job(AgentEndpoint(base_url="http://unused"), word) == meant


def test_ambiguous_job_name_lists_the_candidate_ids(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    jobs = [job("01a", "running"), job("01b", "queued")]
    monkeypatch.setattr(client, "request_document", lambda *_, **__: {"jobs": jobs})

    with pytest.raises(SystemExit):
        find_job(AgentEndpoint(base_url="http://unused"), "ticker")

    assert "names 2 jobs: 01a, 01b" in capsys.readouterr().err

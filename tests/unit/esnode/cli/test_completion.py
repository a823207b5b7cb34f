"""Shell completion offers the job and node names that the agent knows."""

from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from tests.support.builders.cluster_documents import node, status_document
from tests.support.fakes.agent_api import fake_agent

JOBS = {
    "schema": "esnode.jobs/1",
    "jobs": [
        {"id": f"01{number}", "name": name, "phase": "running"}
        for number, name in enumerate(("ticker", "train", "train", "a\x1b[2J"))
    ],
}


def offered(words: str, environment: dict[str, str]) -> list[str]:
    """Return bash's completions for the last word of this line."""
    known = {
        "_ESNODE_COMPLETE": "bash_complete",
        "COMP_WORDS": words,
        "COMP_CWORD": str(len(words.split(" ")) - 1),
        **environment,
    }
    result = CliRunner().invoke(cli, [], env=known, prog_name="esnode")
    assert result.stderr == ""
    return [line.removeprefix("plain,") for line in result.stdout.split()]


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))
    return {"ESNODE_STATE_DIR": str(tmp_path / "state"), "ESNODE_AGENT": "http://127.0.0.1:9"}


@pytest.mark.parametrize(
    ("words", "names"),
    [
        pytest.param("esnode job logs ", ["ticker", "train"], id="all jobs"),
        pytest.param("esnode job stop tr", ["train"], id="those that begin so"),
        pytest.param("esnode cluster drain ", ["n01", "n02"], id="nodes"),
        pytest.param("esnode cluster join ", [], id="a token is no name"),
        pytest.param("esnode migrate train --to ", ["n01", "n02"], id="nodes of an option"),
        pytest.param("esnode job submit /tmp/x", ["file,/tmp/x"], id="files"),
        pytest.param("esnode job lint /tmp/x", ["file,/tmp/x"], id="several files"),
        pytest.param("esnode cluster join --token-file /t", ["file,/t"], id="files of an option"),
        pytest.param("esnode cluster init lab --operator-dir /t", ["dir,/t"], id="folders"),
    ],
)
def test_completion_offers_job_and_node_names(
    place: dict[str, str], words: str, names: list[str]
) -> None:
    answers: dict[str, Any] = {
        "/v1/jobs": (200, JOBS),
        "/v1/cluster": (200, status_document(node("n02"), node("n01"))),
    }
    with fake_agent(Path(place["ESNODE_STATE_DIR"]), answers=answers) as agent:
        assert offered(words, place | {"ESNODE_AGENT": agent.url}) == names


def test_completion_offers_the_jobs_of_a_node_that_is_down(place):
    held = {"id": "019", "name": "tuning", "phase": "held", "user": "ada"}
    held |= {"node": "02" * 16, "state": "held"}
    with fake_agent(Path(place["ESNODE_STATE_DIR"]), answers={"/v1/jobs": (200, JOBS)}) as agent:
        agent.found["held"] = [held]

        assert offered("esnode job cancel t", place) == ["ticker", "train", "tuning"]


@pytest.mark.parametrize("words", ["esnode job logs ", "esnode cluster drain "])
def test_completion_is_silent_without_an_agent(place: dict[str, str], words: str) -> None:
    assert offered(words, place) == []

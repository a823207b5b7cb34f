"""Resolving a job's name or ID, when several jobs have had the same name."""

from typing import Any

import pytest

from cluster.base import system
from esnode import client
from esnode.cli.jobs.client import find_job
from esnode.client import AgentEndpoint
from esnode.model.routes.jobs import FIND_JOBS
from esnode.sdk.base.errors import InvalidRequest, NotAllowed, Rejected, Unreachable
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.job_control import plan_stop
from esnode.sdk.jobs.job_selection import select_jobs
from tests.support.fakes.agent_api import found_jobs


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


@pytest.fixture
def cluster(monkeypatch):
    def make(*places):
        """Return jobs named `train`, each given as "USER PHASE NODE". The caller is ada, on n1."""
        rows = [
            job(f"0{number}", phase, "train")
            | {"user": user, "node": node, "node_name": node, "state": phase}
            | {"epoch": 1, "to_node": "", "submitted_at": None, "why": ""}
            | ({"backup": {"is_unprotected": False, "advice": ""}} if phase == "held" else {})
            for number, (user, phase, node) in enumerate(map(str.split, places))
        ]
        held = [row for row in rows if row["phase"] == "held"]
        silent = [{"node": row["node"], "name": row["node"], "trouble": "down"} for row in held]
        found = found_jobs(
            [row for row in rows if row not in held],
            node="n1",
            caller="ada",
            held=held,
            silent_nodes=silent,
        )

        def answer(_, path, **__):
            return found if path.startswith(FIND_JOBS.path) else {"jobs": rows, "nodes": []}

        monkeypatch.setattr(client, "request_document", answer)
        monkeypatch.setattr(system, "user_name", lambda: "ada")
        return Session(AgentEndpoint(base_url="http://unused"))

    return make


@pytest.mark.parametrize(
    ("places", "step"),
    [
        (("ada ended n1", "bob running n2"), "cancel job 00"),
        (("ada ended n2", "bob running n1"), "cancel job 00"),
        (("ada running n2", "bob running n1", "ada ended n1"), "cancel job 00"),
        (("bob running n1", "cy running n2"), "cancel job 00 of bob"),
    ],
)
def test_name_means_the_callers_job_on_any_node(cluster, places, step):
    assert plan_stop(cluster(*places), "train", "cancel", "").steps == (step,)


@pytest.mark.parametrize("error", [NotAllowed("no access"), PermissionError(13, "no access")])
def test_own_job_on_a_dead_node_is_named_although_the_keys_are_unreadable(
    cluster, monkeypatch, error
):
    def read_log(_):
        raise error

    monkeypatch.setattr(Session, "read_log", read_log)

    with pytest.raises(Unreachable, match=r"job 00 \(train\) is on n2"):
        plan_stop(cluster("ada held n2", "bob running n1"), "train", "cancel", "")


@pytest.mark.parametrize(
    "brackets",
    [
        "5-12,",
        "10, 20",
        "10 - 20",
        "10..20",
        "10:20",
        "10-20:2",
        "1-15%4",
        "10-",
        "!10-20",
        "20-10",
    ],
)
def test_a_mistyped_range_is_refused_and_selects_no_other_runs(cluster, brackets):
    session = cluster("ada running n1")

    with pytest.raises(InvalidRequest, match=r"no range of numbers.*\[1,5,10-12\]"):
        select_jobs(session, [f"lr-[{brackets}]"], ["ada"], None)


def test_a_command_for_one_job_says_that_it_takes_no_pattern(cluster):
    with pytest.raises(Rejected, match="is a pattern"):
        plan_stop(cluster("ada running n1"), "tr*", "end", "")

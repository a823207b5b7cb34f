"""`esnode job explain`: its lines agree with each other, whatever state the job is in."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from tests.support.fakes.agent_api import FakeAgent, fake_agent

JOB = "01jd0000000000000000000000"
GPUS = ["GPU-a6a1f2b0-1111-2222-3333-444455556666", "GPU-00000000-1111-2222-3333-444455556666"]
TERM = {
    "node": "this machine", "term": "thermal margin", "raw": 53.0, "unit": "C", "ratio": 1.0,
    "weight": 0.2, "contribution": 0.2,
}  # fmt: skip
HOT = {
    "feature": "thermal", "action": "lower its power limit", "target": f"gpu {GPUS[0]}",
    "word": "would", "ticket": "", "line": "would lower its power limit", "about": [JOB],
}  # fmt: skip


def job(**more: Any) -> dict[str, Any]:
    return {
        "schema": "esnode.job/1", "id": JOB, "name": "train", "phase": "running",
        "state": "running", "waits": [], "reason": "", "trouble": "", "promised_by": None,
        "to_node": None, "gpu_count": 1, **more,
    }  # fmt: skip


def explained(*margins: float, **more: Any) -> dict[str, Any]:
    gpus = [
        {
            "gpu": uuid, "index": index, "is_its": index == 0, "refusal": "",
            "margin_celsius": margin,
        }
        for index, (uuid, margin) in enumerate(zip(GPUS, margins, strict=True))
    ]  # fmt: skip
    return {"schema": "esnode.job_explained/1", "terms": [], "filters": [], "gpus": gpus, **more}


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAgent]:
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))
    monkeypatch.setenv("ESNODE_STATE_DIR", str(tmp_path / "state"))
    indices = {uuid: index for index, uuid in enumerate(GPUS)}
    answers: Any = {
        "/v1/jobs": (200, {"schema": "esnode.jobs/1", "jobs": [job()]}),
        f"/v1/jobs/{JOB}/options": (200, {"schema": "esnode.migration_options/1", "options": []}),
        "/v1/control/rules": (
            200,
            {"schema": "esnode.control/1", "decisions": [HOT], "gpu_indices": indices},
        ),
    }
    with fake_agent(tmp_path / "state", answers=answers) as agent:
        yield agent


def explain(agent: FakeAgent, found: dict[str, Any], why: dict[str, Any]) -> list[str]:
    agent.answers[f"/v1/jobs/{JOB}"] = (200, found)
    agent.answers[f"/v1/jobs/{JOB}/explain"] = (200, why)
    done = CliRunner().invoke(cli, ["job", "explain", "train"])
    assert done.exit_code == 0, done.output
    return done.stdout.splitlines()


def test_score_of_a_running_job_names_its_gpus(agent: FakeAgent) -> None:
    elsewhere = explain(agent, job(), explained(36.0, 53.0, terms=[TERM], gpus_now=[GPUS[1]]))
    same = explain(agent, job(), explained(36.0, 53.0, terms=[TERM], gpus_now=[GPUS[0]]))

    head = "  this node scores 0.20 points if the job were scheduled now"
    assert f"{head} on GPU 1:" in elsewhere
    assert f"{head}:" in same


def test_running_job_on_a_hot_gpu_is_not_shown_as_needing_one(agent: FakeAgent) -> None:
    refused = [{"rule": "gpu", "line": "needs 1 GPU, and 0 of 2 are free"}]

    assert explain(agent, job(), explained(-2.0, 5.0, filters=refused)) == [
        f"train ({JOB}) is running.",
        "  queued now, it would wait: needs 1 GPU, and 0 of 2 are free",
        "    GPU 0 runs this job, 2 C above its limit",
        "    GPU 1 is free, 5 C below its limit",
        "  rules: thermal: lower its power limit: GPU 0  "
        "dry run, no action taken (control_thermal is in observe mode)",
    ]


def test_ended_job_shows_no_hypothetical_actions(
    agent: FakeAgent,
) -> None:
    over = job(phase="ended", state="succeeded", reason="ended with code 0")

    assert explain(agent, over, {}) == [
        f"train ({JOB}) has ended: succeeded.",
        "  last:  ended with code 0",
    ]


def test_job_for_another_node_lists_no_local_gpus(agent: FakeAgent) -> None:
    line = "n3 is not in placement.nodes: n1"
    queued = job(phase="queued", state="queued", waits=[line])
    local = explained(36.0, 53.0, terms=[TERM], filters=[{"rule": "node", "line": line}])

    lines = explain(agent, queued, local)

    assert lines[:2] == [f"train ({JOB}) is queued.", f"  waits: {line}"]
    assert not any("is free" in line or "scores" in line for line in lines)


def test_model_lines_separate_the_rated_speed_from_the_assumed_draw(agent: FakeAgent) -> None:
    models = [
        {"model": "A", "unit": None, "h100_ratio": 0.2, "source": "data sheet", "draw_watts": 450},
        {"model": "B", "unit": "steps", "units_per_second": 2, "units_per_joule": 0.004},
    ]

    lines = explain(agent, job(), explained(36.0, 53.0, models=models))

    assert "  A: 0.2 x the speed of an H100 (data sheet); assumed to draw 450 W" in lines
    assert "  B: 2 steps/s, 250 J/step (measured for this job)" in lines

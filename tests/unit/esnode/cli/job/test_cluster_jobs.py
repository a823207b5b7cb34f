"""`esnode cluster jobs` against documents of an agent."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.cli.job import cluster_jobs
from esnode.cli.job.views import _state_with_reason
from tests.support.fakes.agent_api import PretendedAgent, pretended_agent
from tests.support.harness.cluster_machines import Machine, new_machine


def job(name: str, node: str, why: str = "") -> dict[str, Any]:
    return {
        "id": f"01jd{name:0>22}", "name": name, "node": "ab", "node_name": node, "epoch": 1,
        "state": "queued", "phase": "queued", "why": why, "user": "ada", "priority": 4,
        "gpu_count": None, "submitted_at": None, "started_at": None, "ended_at": None,
    }  # fmt: skip


def message(name: str, error: str = "", more_count: int | None = 0) -> dict[str, Any]:
    return {"node": "ab", "name": name, "trouble": error, "more_count": more_count}


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return new_machine(tmp_path, monkeypatch)


@pytest.fixture
def agent(machine: Machine) -> Iterator[PretendedAgent]:
    with pretended_agent(machine.state) as agent:
        machine.agent_url = agent.url
        yield agent


def answer(jobs: list[dict[str, Any]], *nodes: dict[str, Any]) -> tuple[int, dict[str, Any]]:
    return 200, {"schema": "esnode.cluster_jobs/1", "jobs": jobs, "nodes": list(nodes)}


def test_jobs_list_shows_nodes_and_names_unreachable_ones(
    machine: Machine, agent: PretendedAgent
) -> None:
    jobs = [job("train", "n1", "needs 2 GPUs"), job("serve", "gpu-02")]
    silent = message("n3", "no answer within 2 s", None)
    agent.answers["/v1/cluster/jobs"] = answer(
        jobs, message("n1"), message("gpu-02", "", 12), silent
    )

    done = machine.run("jobs")

    assert done.stdout.splitlines() == [
        "JOB       NAME   NODE    STATE   USER  PRIO  GPUS  AGE  REASON",
        "000train  train  n1      queued  ada      4     -  -    needs 2 GPUs",
        "000serve  serve  gpu-02  queued  ada      4     -  -",
    ]
    assert done.stderr.splitlines() == [
        "gpu-02 has 12 more: run `esnode jobs --local` on that node",
        "jobs of n3 are not listed: no answer within 2 s",
    ]
    assert done.exit_code == 0


def test_the_json_is_the_agents_document(machine: Machine, agent: PretendedAgent) -> None:
    agent.answers["/v1/cluster/jobs?all=1"] = answer([job("train", "n1")], message("n1"))

    done = machine.run("jobs", "--all", "--json")

    assert json.loads(done.stdout) == agent.answers["/v1/cluster/jobs?all=1"][1]  # type: ignore[index]


def test_a_pods_id_and_usage_fit_80_columns(monkeypatch):
    monkeypatch.setattr(cluster_jobs, "terminal_width", lambda: 80)
    name = "llama-serve-f97c8447c-ql7pl"
    usage = {"scheduler": "kubernetes", "energy_joules": 36_000, "capped_seconds": 31}

    text = cluster_jobs.job_table([job(name, "n1") | usage | {"id": f"default/{name}"}])

    assert all(part in text for part in (f"default/{name}", " Wh", "31 s"))
    assert max(map(len, text.splitlines())) <= 80


@pytest.mark.parametrize("options", [(), ("--json",)])
@pytest.mark.parametrize(("error", "code"), [("", 0), ("no answer within 2 s", 1)])
def test_top_level_jobs_exits_1_if_a_node_is_missing(machine, agent, options, error, code):
    agent.answers["/v1/cluster/jobs?standalone=1"] = answer([], message("n1"), message("n3", error))
    words = ["--state-dir", str(machine.state), "jobs", *options]

    done = CliRunner().invoke(cli, words, env={"ESNODE_AGENT": agent.url})

    assert done.exit_code == code, done.output


def test_job_state_has_no_nested_parentheses():
    reason = "time limit of 0:00:20 reached (esnode)"
    assert _state_with_reason({"state": "stopped", "reason": reason}) == f"stopped: {reason}"

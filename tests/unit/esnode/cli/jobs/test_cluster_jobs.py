"""Tests the output of `esnode jobs` for given responses of an agent."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.cli.jobs import cluster_jobs
from esnode.cli.jobs.views import state_with_reason
from tests.support.fakes.agent_api import FakeAgent, fake_agent
from tests.support.harness.cluster.cluster_machines import Machine, new_machine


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
def agent(machine: Machine) -> Iterator[FakeAgent]:
    with fake_agent(machine.state) as agent:
        machine.agent_url = agent.url
        yield agent


def answer(jobs: list[dict[str, Any]], *nodes: dict[str, Any]) -> tuple[int, dict[str, Any]]:
    return 200, {"schema": "esnode.cluster_jobs/1", "jobs": jobs, "nodes": list(nodes)}


def test_jobs_list_shows_nodes_and_names_unreachable_ones(
    machine: Machine, agent: FakeAgent
) -> None:
    jobs = [job("train", "n1", "needs 2 GPUs"), job("serve", "gpu-02")]
    silent = message("n3", "no answer within 2 s", None)
    agent.answers["/v1/cluster/jobs?standalone=1"] = answer(
        jobs, message("n1"), message("gpu-02", "", 12), silent
    )

    done = machine.esnode("jobs")

    assert done.stdout.splitlines() == [
        "JOB       NAME   NODE    STATE   USER  PRIO  GPUS  AGE  WATTS  SPEED  REASON",
        "000train  train  n1      queued  ada      4     -  -        -      -  needs 2 GPUs",
        "000serve  serve  gpu-02  queued  ada      4     -  -        -      -",
    ]
    assert done.stderr.splitlines() == [
        "node gpu-02 has 12 more: run `esnode jobs --local` on that node",
        "jobs of n3 are not listed: no answer within 2 s",
    ]
    assert done.exit_code == 1


def test_the_json_is_the_agents_document(machine: Machine, agent: FakeAgent) -> None:
    agent.answers["/v1/cluster/jobs?standalone=1&all=1"] = answer(
        [job("train", "n1")], message("n1")
    )

    done = machine.esnode("jobs", "--all", "--json")

    assert json.loads(done.stdout) == agent.answers["/v1/cluster/jobs?standalone=1&all=1"][1]  # type: ignore[index]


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
    assert state_with_reason({"state": "stopped", "reason": reason}) == f"stopped: {reason}"


def test_terminal_shows_the_front_of_a_long_queue_and_each_users_first_job(monkeypatch):
    monkeypatch.setattr(cluster_jobs, "terminal_width", lambda: 100)
    jobs = [job(f"sweep{number}", "n1") | {"queue_position": number} for number in range(1, 40)]
    jobs[0]["expected_start_at"] = "2027-01-05T14:12:00Z"
    jobs.append(job("thesis", "n2") | {"queue_position": 40, "user": "cy"})

    header, *rows, next_step = cluster_jobs.job_table(jobs).splitlines()

    assert " ".join(header.split()) == "JOB NAME NODE STATE USER GPUS AGE WATTS SPEED POS START"
    assert [row.split()[1] for row in rows[-2:]] == ["sweep15", "thesis"]
    assert next_step == "24 more waiting: `esnode jobs --wide` lists them"
    assert len(cluster_jobs.job_table(jobs, is_wide=True).splitlines()) == 41


@pytest.mark.parametrize(
    ("zone", "text"), [("CET-1", "15:12 CET"), ("UTC0", "14:12 UTC"), ("<+04>-4", "18:12 +04")]
)
def test_expected_start_names_its_time_zone(monkeypatch, zone, text):
    waiting = job("sweep", "n1") | {"expected_start_at": "2027-01-05T14:12:00Z"}
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", zone)
            time.tzset()
            assert text in cluster_jobs.job_table([waiting], is_wide=True)
    finally:
        time.tzset()


def run_job(machine, *words):
    return CliRunner().invoke(cli, ["--state-dir", str(machine.state), "job", *words])


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["cancel"], "no job given"),
        (["cancel", "--user", ","], "--user is empty"),
        (["cancel", "--me", "--delete-files"], "--delete-files takes only exact names"),
        (["priority", "10", "train"], "10 is not in the range"),
        (["limits", "--gpus", "-1"], "--gpus: '-1' is not a whole number"),
        (["limits", "--time", "30"], "--time: '30' has no unit"),
        (["limits", "--user", "ada,bob", "--gpus", "1"], "is not one user name"),
        (["limits", "--user", "ada", "--order", "fair"], "--order applies to all users"),
    ],
)
def test_bad_selection_or_limit_is_a_usage_error(machine, agent, words, error):
    done = run_job(machine, *words)

    assert (done.exit_code, error in done.stderr) == (2, True), done.stderr


def test_selection_names_the_nodes_that_it_could_not_search(machine, agent):
    jobs = [job("sweep1", "n1"), job("thesis", "n1"), job("sweep2", "n1") | {"user": "bob"}]
    silent = {"node": "cd", "name": "n3", "trouble": "no answer within 2 s"}
    agent.answers["/v1/jobs"] = 200, {"jobs": jobs}
    agent.found = {"silent_nodes": [silent]}

    done = run_job(machine, "cancel", "--user", "ada", "--dry-run", "SWEEP*")

    assert done.stdout == f"job {jobs[0]['id']} (sweep1, queued) would be cancelled\n"
    assert (done.exit_code, done.stderr) == (3, "esnode: jobs on n3 are left out: no answer\n")

    done = run_job(machine, "cancel", "--user", "ada", "other*")

    assert done.exit_code == 3
    assert "belongs to ada on the nodes that answered" in done.stderr


@pytest.mark.parametrize(("cause", "is_named"), [("heat", True), ("power", False)])
def test_job_that_the_hardware_throttles_has_a_reason(cause, is_named):
    gpu = {"gpu_index": 1, "clock_megahertz": 345, "cause": cause}

    text = cluster_jobs.job_table([job("train", "n1") | {"slowest_gpu": gpu}], is_wide=True)

    assert ("GPU 1 runs at 345 MHz, throttled by heat" in text) == is_named

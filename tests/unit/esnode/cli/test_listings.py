"""Tests the short listing commands, such as `esnode jobs`.

Each must print the same as the older, longer command that it replaces.
"""

import json
import re

import click
import pytest
from click.testing import CliRunner

from esnode.cli import cli, watch
from esnode.cli.shared import since
from esnode.insights.aiops.model import Cause
from esnode.views.text.events import cause_text, what_and_why
from tests.support.builders.cluster_documents import node, status_document
from tests.support.fakes.agent_api import fake_agent
from tests.support.harness.cluster.cluster_machines import new_machine


def job(name, user, node_name, state):
    return {
        "id": f"01jd{name:0>22}", "name": name, "node": node_name, "node_name": node_name,
        "state": state, "phase": state, "why": "", "user": user, "priority": 4, "gpu_count": 1,
        "submitted_at": None, "started_at": None, "ended_at": None,
    }  # fmt: skip


@pytest.fixture
def agent(tmp_path, monkeypatch):
    jobs = [job("a", "ada", "n1", "running"), job("b", "bob", "n2", "queued")]
    nodes = [{"node": name, "name": name, "trouble": "", "more_count": 0} for name in ("n1", "n2")]
    listing = {"schema": "esnode.cluster_jobs/1", "jobs": jobs, "nodes": nodes}
    answers = {
        "/v1/cluster/jobs?standalone=1": (200, listing),
        "/v1/cluster/jobs?standalone=1&all=1": (
            200,
            listing | {"jobs": [*jobs, job("c", "ada", "n2", "failed")]},
        ),
        "/v1/cluster": (200, status_document(node("n01"), node("n02", rack="r02"))),
    }
    with fake_agent(new_machine(tmp_path, monkeypatch).state, answers=answers) as agent:
        monkeypatch.setenv("ESNODE_AGENT", agent.url)
        yield agent


def run(line):
    return CliRunner().invoke(cli, line.split(), prog_name="esnode")


@pytest.mark.parametrize(
    ("options", "names"),
    [
        ("-u ada", "a"),
        ("-u ada,bob", "ab"),
        ("-u ada --all", "ac"),
        ("-u eve", ""),
        ("--node N2", "b"),
        ("-t PD", "b"),
        ("--state failed --state running", "ac"),
    ],
)
def test_jobs_filters_select_the_same_rows_in_text_and_json(agent, options, names):
    document = json.loads(run(f"jobs {options} --json").stdout)

    assert [row["name"] for row in document["jobs"]] == list(names)
    assert re.findall(r"^0+(\w) ", run(f"jobs {options}").stdout, re.MULTILINE) == list(names)


@pytest.mark.parametrize("state", ["held", "unreachable"])
def test_job_on_a_dead_agent_is_shown_as_unreachable(agent, state):
    _, listing = agent.answers["/v1/cluster/jobs?standalone=1&all=1"]
    listing["jobs"].append(job("d", "ada", "n2", "held"))

    assert re.search(r" d +n2 +unreachable ", run(f"jobs --state {state}").stdout)
    (row,) = json.loads(run(f"jobs --state {state} --json").stdout)["jobs"]
    assert row["state"] == "held"


def test_jobs_names_an_unknown_node_or_state(agent):
    result = run("jobs --node n9")

    assert result.exit_code == 2
    assert "no node 'n9'" in result.stderr
    assert "the states are: failed, queued, running" in run("jobs -t succeeded").stdout
    mistyped = run("jobs -t faild")
    assert mistyped.exit_code == 2
    assert "'faild' is no state" in mistyped.stderr


def test_jobs_watch_prints_each_new_listing_until_interrupted(agent, monkeypatch):
    listing = agent.answers["/v1/cluster/jobs?standalone=1"][1]

    def sleep(_):
        if not listing["jobs"]:
            raise KeyboardInterrupt
        listing["jobs"] = []

    monkeypatch.setattr(watch, "time", type("Time", (), {"sleep": staticmethod(sleep)}))
    result = run("jobs --watch --json")

    assert result.exit_code == 0
    assert [len(json.loads(line)["jobs"]) for line in result.stdout.splitlines()] == [2, 0]


@pytest.mark.parametrize(
    ("line", "older"),
    [
        ("racks", "cluster status --racks"),
        ("nodes -o wide", "cluster status --nodes --wide"),
        ("nodes n02", "cluster status --node n02"),
        ("nodes --rack r02", "cluster status --nodes --filter rack=r02"),
    ],
)
def test_listing_prints_the_same_as_the_longer_command(agent, line, older):
    result = run(line)

    assert result.exit_code == 0, result.output
    assert result.stdout == run(older).stdout != run("nodes").stdout


@pytest.mark.parametrize(
    "line",
    ["nodes n1 --rack r01", "jobs --local --node n1", "power status r01 --rack r02",
     "nodes --json -o wide", "racks r01 --watch"],
)  # fmt: skip
def test_contradictory_options_are_a_usage_error(agent, line):
    assert run(line).exit_code == 2


@pytest.mark.parametrize("group", ["", "cluster", "power", "job"])
def test_replaced_command_runs_but_is_neither_listed_nor_completed(group):
    ctx = click.Context(cli)
    command = cli.get_command(ctx, group) if group else cli
    completions = {item.value for item in command.shell_complete(click.Context(command), "")}

    for name, replacement in command.replaced.items():
        assert run(f"{group} {name} --help").exit_code == 0
        assert run(f"{replacement.removeprefix('esnode')} --help").exit_code == 0
        assert not re.search(rf"(^  |, ){name}(,|  )", run(f"{group} --help").output, re.MULTILINE)
        assert re.search(rf"  {name} +Use `{replacement}`", run(f"{group} help --all").output)
        assert name not in completions


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("now", "2026-03-01T00:30"),
        ("today", "2026-03-01"),
        ("Yesterday", "2026-02-28"),
        ("2 hours ago", "2026-02-28T22:30"),
    ],
)
def test_since_reads_days_in_utc(monkeypatch, text, expected):
    now = since.parse_since("2026-03-01T00:30")
    monkeypatch.setattr(since, "unix_seconds", lambda: now)

    assert since.parse_since(text) == since.parse_since(expected)


def test_every_slowdown_cause_has_a_plain_name():
    event = {"kind": "rca", "after": "PowerThrottling", "reason": "GPU 0 is slow"}

    assert all(cause_text(cause) != cause for cause in Cause)
    assert what_and_why(event) == ("slowdown: power throttling", "GPU 0 is slow")

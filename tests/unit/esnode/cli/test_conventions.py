"""Conventions that hold across commands: help, aliases, output format, suggestions, --since."""

import inspect
import json
import re

import click
import pytest
from click.testing import CliRunner

from esnode import client
from esnode.base.clock import unix_seconds
from esnode.cli import SECTIONS, cli
from esnode.cli.cluster.health import WARNING_CODES
from esnode.cli.shared.groups import CommandGroup
from esnode.control.audit import AuditJournal
from esnode.control.audit.entries import entry_note
from esnode.federation.status import warnings as status_warnings
from esnode.views.text.cluster_text import utc_time
from esnode.views.text.text import table_row
from tests.support.fakes.agent_api import fake_agent

JOB = {
    "schema": "esnode.job/1", "id": "01jd0000000000000000000000", "name": "train",
    "phase": "running", "state": "running", "epoch": 1,
}  # fmt: skip


@pytest.fixture(autouse=True)
def _isolated(tmp_path, monkeypatch):
    (tmp_path / "empty.toml").touch()
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "empty.toml"))
    monkeypatch.setenv("ESNODE_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("ESNODE_AGENT", raising=False)


@pytest.fixture
def agent(tmp_path):
    answers = {
        "/v1/jobs": (200, {"schema": "esnode.jobs/1", "jobs": [JOB]}),
        f"/v1/jobs/{JOB['id']}": (200, JOB),
        f"/v1/jobs/{JOB['id']}/stop": (200, JOB),
    }
    with fake_agent(tmp_path / "state", answers=answers) as agent:
        yield agent


def run(line):
    return CliRunner().invoke(cli, line.split(), prog_name="esnode")


def commands(command=cli, path=""):
    yield path, command
    if isinstance(command, click.Group):
        assert isinstance(command, CommandGroup), path
        ctx = click.Context(command)
        for name in command.list_commands(ctx):
            yield from commands(command.get_command(ctx, name), f"{path} {name}")


@pytest.mark.slow
def test_every_command_has_three_spellings_of_help():
    for path, _ in commands():
        expected = run(f"{path} --help").output
        assert expected.startswith(f"Usage: esnode{path} ")
        assert run(f"{path} -h").output == run(f"help {path}").output == expected
    assert run("job help stop train").output == run("job stop -h").output


def test_short_help_survives_a_first_use_without_the_root_context():
    group = CommandGroup("group", commands=[click.Command("leaf")])
    root = CommandGroup("root", commands=[group], context_settings=cli.context_settings)
    assert CliRunner().invoke(group, ["leaf"]).exit_code == 0
    assert CliRunner().invoke(root, ["group", "-h"]).exit_code == 0
    assert CliRunner().invoke(root, ["group", "leaf", "-h"]).exit_code == 0


def test_full_help_is_grouped_by_task():
    output = run("help --all").output
    for title, names in SECTIONS.items():
        assert f"\n{title}:\n  {names[0]} " in output


def test_version_command_matches_version_flag():
    assert run("version").output == run("--version").output


def test_output_json_works_wherever_json_does():
    found = [one for _, one in commands() if any("--json" in p.opts for p in one.params)]
    assert len(found) > 40
    for command in found:
        for words, expected in (("-o json", True), ("-ojson", True), ("--output=text", False)):
            ctx = command.make_context("x", words.split(), resilient_parsing=True)
            assert ctx.params["as_json"] is expected, command.name
    assert json.loads(run("xid 79 -o json").output) == json.loads(run("xid 79 --json").output)
    assert run("xid -o yaml").exit_code == run("xid --json -o text").exit_code == 2


@pytest.mark.parametrize(
    ("alias", "command"),
    [
        ("job ls", "job list"),
        ("job status", "job show"),
        ("cluster operator ls", "cluster operator list"),
        ("job migrate", "migrate"),
    ],
)
def test_aliases_have_the_same_help_as_their_commands(alias, command):
    assert run(f"{alias} -h").output.split("\n")[1:] == run(f"{command} -h").output.split("\n")[1:]


def test_job_status_shows_one_job_and_job_list_lists_all(agent):
    assert json.loads(run("job status Train -o json").stdout)["id"] == JOB["id"]
    assert json.loads(run("job list -o json").stdout)["jobs"] == [JOB]


@pytest.mark.parametrize(
    "line",
    [
        "reload", "relase", "cluster force-leave", "cluster train", "job stp", "power retry",
        "cluster operator move", "power slot remov", "control redo", "help cluster leav",
    ],
)  # fmt: skip
def test_a_disruptive_command_is_never_suggested(line):
    result = run(line)
    assert result.exit_code == 2
    assert "no command" in result.stderr
    assert "did you mean" not in result.stderr.lower()


def test_nested_groups_suggest_safe_commands():
    assert "did you mean list?" in run("cluster operator lst").stderr


@pytest.mark.parametrize(
    ("command", "path", "schema"),
    [
        ("events", "/v1/events", "esnode.events/1"),
        ("cluster events", "/v1/cluster/events", "esnode.cluster_events/1"),
    ],
)
def test_since_filters_events(agent, monkeypatch, command, path, schema):
    old, new = (utc_time(int(unix_seconds()) - age) for age in (7200, 60))
    base = {"severity": "info", "title": "Xid", "count": 1}
    events = [base | {"id": 1, "at": old}, base | {"id": 2, "at": new}]
    if command == "events":
        events[1] |= {"at": old, "last_at": new}
    agent.answers[path] = (200, {"schema": schema, "events": events})
    command = f"--agent {agent.url} {command} --json"
    for since, expected in (("1h", events[1:]), ("1d", events), (new[:-1], events[1:]), ("1s", [])):
        assert json.loads(run(f"{command} --since {since}").stdout)["events"] == expected

    def stream(*_, **__):
        yield from (client.ServerSentEvent(event_id="", data=json.dumps(event)) for event in events)
        raise KeyboardInterrupt

    monkeypatch.setattr(client, "follow", stream)
    assert json.loads(run(f"{command} --since 1h --follow").stdout) == events[1]


def test_since_prints_all_audit_entries_of_the_period(tmp_path):
    (tmp_path / "state").mkdir()
    age = 7200
    audit = AuditJournal(tmp_path / "state" / "control", lambda: unix_seconds() - age)
    audit.add(entry_note("old"))
    age = 60
    for _ in range(25):
        audit.add(entry_note("new"))
    for options, count in (("--since 1h", 25), ("--since 3h", 26), ("--since 1h -n 2", 2)):
        assert len(run(f"audit tail {options}").stdout.splitlines()) == count


@pytest.mark.parametrize("command", ["events", "cluster events", "audit tail"])
@pytest.mark.parametrize("value", ["soon", "-1", "-1h", "2026-13-01", "10:00:00", "1.5"])
def test_since_rejects_invalid_and_ambiguous_values(tmp_path, command, value):
    result = run(f"--state-dir {tmp_path} {command} --since={value}")
    assert result.exit_code == 2
    assert "Invalid value for '--since'" in result.stderr


@pytest.mark.parametrize("command", ["drain", "undrain"])
def test_drain_accepts_yes(command):
    assert "no operator keys" in run(f"cluster {command} n1 --yes").stderr


def test_fail_on_suggests_warning_codes(tmp_path):
    result = run(f"--state-dir {tmp_path} cluster status --fail-on overheating")
    assert "did you mean gpu-overheating?" in result.stderr
    assert not re.findall(r'_warning\(\s*f?"', inspect.getsource(status_warnings))  # only the enum
    assert {"gpu-overheating", "gpu-fault", "policy-firing"} < set(WARNING_CODES)


@pytest.mark.parametrize(("option", "reason"), [("", "cancelled"), ("--reason typo", "typo")])
def test_cancel_sends_a_reason(agent, option, reason):
    assert run(f"job cancel train {option}").exit_code == 0
    assert agent.orders[-1][1] == {"purpose": "cancel", "reason": reason}


def test_colour_does_not_affect_table_alignment():
    row = table_row([click.style("ok", fg="green"), "7", ""], [5, 3, 4], right=[1])
    assert click.unstyle(row) == "ok       7"

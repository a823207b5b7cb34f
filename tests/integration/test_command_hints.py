"""An unknown command names the right one, and every suggested command works as printed."""

import re

import click
import pytest
from click.testing import CliRunner

from esnode.cli import cli
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.agent.forked_commands import run_life
from tests.support.harness.views.suggested_commands import parse, suggestions

REPORTED = {
    "freeze": "cluster freeze",
    "calibrate": "power calibrate",
    "site status": "power site status",
    "estimate": "power capacity",
    "power estimate": "power capacity",
    "cluster thaw": "cluster unfreeze",
    "power site diff": "power site plan",
    "power site validate": "power site plan",
    "power history": "history",
    "doctor": "diagnostics",
    "power shadow": "config set",
    "power enforce": "config set",
    "dashboards": "metrics",
    "node test": "power calibrate --self-test",
    "pause": "cluster freeze",
    "grafana dashboard": "metrics --dashboard",
}
FIRST = {
    "invite": "cluster invite",
    "power freeze": "cluster freeze",
    "power peak": "power budget set",
    "self-test": "power calibrate",
    "bundle": "diagnostics",
    "pause": "control pause",
    "cluster budget": "power budget",
    "limits": "power limit",
    "power curtail": "power limit",
    "energy": "report",
    "cost": "report",
    "job move": "job migrate",
    "node remove": "cluster recover",
    "certificate renew": "cluster renew",
    "power floor": "power slot set",
    "meters": "power meter",
    "cluster decommission": "cluster recover",
    "power predict": "power capacity",
    "job output": "job logs",
    "settings": "config",
}
SECOND = {
    "unfreeze": "cluster unfreeze",
    "approve": "cluster approve",
    "cluster token": "cluster invite",
    "power slots": "power slot",
    "margin": "power margin",
    "power report": "report",
    "power alerts": "cluster alerts",
    "carbon": "report",
    "job why": "why",
    "cluster audit": "audit",
    "power rows": "power site",
    "power ups": "power limit",
    "job checkpoint": "job stop",
    "undo": "control undo",
    "operators": "cluster operator",
    "slurm": "scheduler",
    "prometheus": "metrics",
    "power pdu": "power meter",
    "cluster maintenance": "cluster drain",
    "backtest": "policy plan",
}
"""Commands that a user might guess, each with the real command that esnode should suggest.

A model wrote this set and `FIRST`. esnode's synonyms were chosen from `FIRST` alone, so this set is
an independent check.
"""


def answer(guess):
    result = CliRunner().invoke(cli, guess.split())
    assert result.exit_code == 2
    return result.output


@pytest.mark.parametrize("guess", REPORTED)
def test_reported_guess_names_the_command(guess):
    assert f"`esnode {REPORTED[guess]}" in answer(guess)


@pytest.mark.parametrize("guesses", [FIRST, SECOND])
def test_sixteen_of_twenty_new_guesses_name_the_command(guesses):
    missed = {
        g: text for g, right in guesses.items() if f"`esnode {right}" not in (text := answer(g))
    }
    print(missed)
    assert len(missed) <= 4


@pytest.mark.parametrize("verb", ["drain", "undrain"])
def test_several_nodes_get_a_hint_at_host_lists(verb):
    assert "n2,n3" in answer(f"cluster {verb} n2 n3")


@pytest.mark.parametrize("word", ["zzqq", "(", "é" * 5000])
def test_unrelated_word_gets_no_hint(word):
    assert "lists the commands" in answer(word)


NO_REPAIR = {
    # These commands only show information.
    "", "aiops", "aiops rca", "aiops risk", "cluster", "cluster alerts", "cluster events",
    "cluster log", "cluster operator list", "cluster show-certificate", "cluster status",
    "config show", "control status", "diagnostics", "events", "gpus", "help", "history",
    "job explain", "job limits", "job lint", "job list", "job logs", "job show", "job where",
    "job", "job wait", "jobs", "metrics", "power site",
    "migrations", "nodes", "policy diff", "policy history", "policy plan", "policy status",
    "power capacity", "power explain", "power limit list", "power limit report",
    "power meter test", "power site export", "power site status", "power status", "racks",
    "report", "scheduler", "status", "why", "xid",
    # Messages name these as a way to do something, not as a remedy.
    "agent", "cluster freeze", "cluster invite", "cluster leave", "cluster undrain",
    "control pause", "demo", "instrument", "job migrate", "job submit", "policy apply",
    "job exec", "job priority", "job time", "power budget remove", "power create",
    "power limit add",
}  # fmt: skip
LIFE_CASES = (
    "cluster approve",
    "cluster drain",
    "cluster init",
    "cluster join",
    "cluster kubernetes secrets",
    "cluster operator add",
    "cluster operator remove",
    "cluster recover",
    "cluster renew",
    "cluster revoke",
    "cluster unfreeze",
    "control resume",
    "job cancel",
    "job reclaim",
    "job resume",
    "job stop",
    "power budget set",
    "power calibrate",
    "power join",
    "power limit cancel",
    "power margin set",
    "power reset",
    "power retire",
    "power site apply",
    "power slot add",
    "power slot cancel",
    "power slot remove",
    "power slot set",
)
"""The suggested commands that are tested by a function in `tests.simulation.remedy_life`."""
_SETUP = "unit/esnode/cli/test_setup_checks.py::test_remedies_of_a_join_end_its_warnings"
_RENEWAL = "simulation/remedy_life.py::cluster_renew"
OTHER_CASES = {
    "cluster issuer install": _RENEWAL,
    "cluster issuer make": _RENEWAL,
    "config set": _SETUP,
    "config unset": _SETUP,
    "job update": (
        "e2e/process/test_job_update.py::test_a_corrected_run_keeps_its_log_and_its_successors"
    ),
    "node accept-gpus": (
        "e2e/process/test_missing_gpus.py::test_gpu_is_lost_under_a_budget_and_then_accepted"
    ),
    "release": "e2e/process/test_release.py::test_release_closes_all_gpus_until_resume",
}

CHOSEN_BY_THE_USER = {"FILE", "THIS_FILE", "LOAD_COMMAND", "NAME", "TEXT", "TOKEN", "WATTS"}
UNKNOWN_TO_THE_MESSAGE = {
    "docs/dashboards/alerts.yaml": {"NODE", "JOB", "RACKS"},  # the series have no such label
    "docs/dashboards/alerts.test.yaml": {"NODE"},  # it repeats a rule's runbook
    "docs/dashboards/grafana-esnode-core.json": {"JOB"},
    "esnode/cli/__init__.py": {"COMMAND"},
    "esnode/cli/cluster/join.py": {"NODE"},  # the agent is down
    "esnode/cli/cluster/screen.py": {"NODE", "RACK"},  # any row of a table
    "esnode/cli/diagnostics.py": {"JOB"},  # the operator chooses which job to give up
    "esnode/cli/jobs/many.py": {"JOB"},  # the arguments could not be parsed
    "esnode/cli/jobs/submit/command.py": {"JOB"},  # the job to wait for
    "esnode/cli/listings.py": {"RACK"},
    "esnode/cli/shared/guesses.py": {
        "RACK",
        "JOB",
        "NODE",
        "COMMAND",
        "DIR",
        "IMAGE",
        "PID",
        "SIGNAL",
        "VALUE",
    },
    "esnode/telemetry/metrics/events.py": {"NUMBER"},
    "esnode/power/unmet/kinds.py": {"SLOT"},  # in a preview, and in another rack's summary
    "esnode/power/budgets/layout_changes.py": {"NODE", "SLOT"},  # new names
    "esnode/power/budgets/reserved_slots.py": {"NODE"},  # the operator chooses the surplus nodes
    # An alert has no operator's name or role, and a Secret may cover racks without nodes.
    "esnode/sdk/alerts.py": {"JOB", "NEW_NAME", "OLD_NAME", "RACKS", "ROLE"},
    "esnode/sdk/curtailment/limit_warnings.py": {"NODE"},  # any node of the racks
    "esnode/sdk/cluster/operators.py": {"SERIAL"},  # of a certificate that no agent has seen
}


def test_every_suggested_command_parses():
    errors = {}
    for suggestion in suggestions():
        try:
            parse(suggestion.line)
        except click.UsageError as error:
            errors[suggestion] = error.message

    assert errors == {}
    assert {file.rpartition(".")[2] for file, _ in suggestions()} >= {"py", "html", "yaml", "json"}


@pytest.mark.parametrize("line", ["power rest {}", "power join {} --slots u01", "status now"])
def test_wrong_suggestion_does_not_parse(line):
    with pytest.raises(click.UsageError):
        parse(line)


def test_no_suggestion_keeps_a_placeholder_that_the_program_could_fill():
    unfilled = [
        (file, line)
        for file, line in suggestions()
        if set(re.findall(r"\b[A-Z_]{3,}\b", line))
        - CHOSEN_BY_THE_USER
        - UNKNOWN_TO_THE_MESSAGE.get(file, set())
    ]

    assert unfilled == []


def test_every_repairing_command_has_a_case():
    repairs = {parse(line) for _, line in suggestions()} - NO_REPAIR

    assert repairs - {*LIFE_CASES, *OTHER_CASES} == set()
    for case in OTHER_CASES.values():
        file, _, name = case.partition("::")
        assert f"def {name}(" in (REPOSITORY / "tests" / file).read_text()


@pytest.mark.slow
@pytest.mark.parametrize("command", [*LIFE_CASES, "domain alert"])
def test_printed_remedy_ends_its_problem(command):
    done = run_life("tests.simulation.remedy_life", command.replace(" ", "_"))

    assert done.returncode == 0, done.stdout[-3000:] + done.stderr

"""An unknown command names the right one, from anywhere in the command tree."""

import pytest
from click.testing import CliRunner

from esnode.cli import cli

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
    "node remove": "cluster remove",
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
"""Both sets are model-written. `FIRST` led to the synonyms; `SECOND` scored 16 unseen."""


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

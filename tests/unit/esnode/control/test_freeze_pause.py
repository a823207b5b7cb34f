"""`cluster freeze` fixes the GPU limits for maintenance, and also pauses migrations and policies.

Tests which automatic actions it pauses, and how the status shows that.
"""

import pytest

from esnode.cli.control import status_lines
from esnode.control.guardrails.rules import EVERYTHING, Guardrails, Pause
from esnode.control.guardrails.types import FEATURES, OVERDRAW, Execute, Mode
from esnode.control.status import describe_control
from esnode.views.text.power.freeze import freeze_line
from tests.support.builders.action_cases import proposal

PAUSE = Pause(reason="the rack is frozen (test)", by="ada", at_unix_seconds=0.0)


@pytest.fixture
def rules():
    features = (*FEATURES, OVERDRAW)
    modes = {feature.name: Mode.ENFORCE for feature in features}
    return Guardrails(features, modes, now=0.0, freeze=lambda: PAUSE)


def test_freeze_pauses_only_migration_and_policies_even_after_a_resume(rules):
    rules.resume(EVERYTHING)

    assert [name for name in rules.features if rules.pause_of(name)] == ["migration", "policy"]
    assert rules.pause_of(EVERYTHING) is None
    assert rules.evaluate(proposal("migration"), 100.0).reason == "paused"
    assert isinstance(rules.evaluate(proposal("thermal"), 100.0), Execute)


def test_control_status_names_the_freeze(rules):
    first, *_ = status_lines(describe_control(rules, (), error="", now=0.0))

    assert first.startswith("migration and policy are paused by 'ada' since 1970-01-01")
    assert first.endswith("the rack is frozen (test)")


def test_freeze_line_names_the_exceptions_and_keeps_text_as_text():
    freeze = {"rack": None, "except_racks": ["r02"], "operator": "ada", "since_unix_seconds": 0}

    line = freeze_line(freeze | {"reason": "a\x1b[2J\nb"})

    assert line.startswith("FROZEN all racks except r02, by operator 'ada' since 1970-01-01")
    assert line.isprintable()

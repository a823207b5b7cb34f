"""Control plane metrics, computed at scrape time."""

from esnode.control.guardrails.rules import Guardrails
from esnode.control.guardrails.types import Mode
from esnode.telemetry.metrics import ControlStats


def count_control(rules: Guardrails, now: float) -> ControlStats:
    """Return the guardrails' metric values."""
    return ControlStats(
        modes=tuple(
            ((name, mode.value), mode is rules.mode(name))
            for name in rules.features
            for mode in Mode
        ),
        is_paused=tuple(((name,), rules.pause_of(name) is not None) for name in rules.features),
        actions_total=tuple(sorted(rules.actions.items())),
        skipped_total=tuple(sorted(rules.skipped.items())),
        budgets_remaining=tuple(
            ((name,), rules.remaining_count(name, now)) for name in rules.features
        ),
    )

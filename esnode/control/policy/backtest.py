"""Replays recorded readings through a rule. The effects of its action are not simulated."""

from collections.abc import Mapping
from itertools import pairwise
from statistics import median_low

from cluster.base.structs import dataclass
from esnode.control.policy.model import Rule
from esnode.control.policy.trigger import RuleState, Trigger

GAP_INTERVALS = 3
"""A pause in the readings that is longer than this many usual intervals is a gap."""


@dataclass(slots=True, kw_only=True)
class Backtest:
    """How a rule would have behaved on one GPU."""

    covered_seconds: float = 0.0
    """Time with recorded readings."""
    activations: int = 0
    active_seconds: float = 0.0
    flapping_seconds: float = 0.0


def backtest(rule: Rule, readings: Mapping[float, float], dampening_seconds: float) -> Backtest:
    """Evaluate a rule on readings by Unix time. A gap counts as an unknown reading."""
    result = Backtest()
    trigger = Trigger(rule, dampening_seconds)
    times = sorted(readings)
    interval = median_low([end - start for start, end in pairwise(times)] or [0.0])
    # Each reading holds until the next one. The last is evaluated, but covers no time.
    for start, end in pairwise([*times, *times[-1:]]):
        was_active = trigger.is_active
        trigger.update(readings[start], start)
        if trigger.is_active and not was_active:
            result.activations += 1
        seconds = end - start
        if seconds > GAP_INTERVALS * interval:
            trigger.update(None, end)
            continue
        result.covered_seconds += seconds
        if trigger.is_active:
            result.active_seconds += seconds
        if trigger.state is RuleState.FLAPPING:
            result.flapping_seconds += seconds
    return result

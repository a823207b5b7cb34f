"""Finds a power limit that slows a timed job by the wall clock, although its steps look fast.

The search compares steps without pauses. A pause can be a wait for the GPU, though: the host runs
ahead of an asynchronous device, and an evaluation slows down under a limit too.

Terms:

- A job is *timed* if the training hook reports its steps and how long they took.
"""

import math

from cluster.base.structs import dataclass
from esnode.control.policy.throughput import Sample

_REPORT_DELAY_SECONDS = 1.0


@dataclass(slots=True, kw_only=True)
class _Totals:
    """The steps and the wall-clock time measured at one power limit."""

    steps: float = 0.0
    seconds: float = 0.0
    periods: int = 0
    """How often the limit was entered. Each period may gain or lose part of a pause."""


class WallClockCheck:
    """Sums the steps and the time at each limit, pauses included."""

    def __init__(self) -> None:
        self._totals: dict[int, _Totals] = {}
        self._previous: Sample | None = None
        """None while no known limit is in effect."""
        self._previous_watts: int | None = None
        self._longest_pause_seconds = 0.0

    def observe(self, limit_watts: int | None, sample: Sample) -> None:
        """Process a sample. `limit_watts` is None while no known limit is in effect."""
        previous = self._previous if limit_watts == self._previous_watts else None
        if previous is not None and previous.steps_total == sample.steps_total:
            return  # a pause counts once it has ended, and its length is known
        self._previous = None if limit_watts is None else sample
        self._previous_watts = limit_watts
        if limit_watts is None or sample.steps_total is None:
            return
        self._longest_pause_seconds = sample.longest_pause_seconds
        totals = self._totals.setdefault(limit_watts, _Totals())
        if previous is None or previous.steps_total is None:
            totals.periods += 1
            return
        totals.steps += sample.steps_total - previous.steps_total
        totals.seconds += sample.at_seconds - previous.at_seconds

    def slowdown_ratio_min(self, limit_watts: int, top_watts: int) -> float:
        """Return a lower bound on the slowdown at `limit_watts`, compared with `top_watts`.

        The bound is the slowdown that remains even if the pauses fell unevenly between the limits.
        """
        limited = self._totals.get(limit_watts)
        top = self._totals.get(top_watts)
        if limited is None or top is None or not limited.steps or not top.steps:
            return 0.0
        # Each period can be off by one pause and one late report. The errors are treated as
        # independent, so their sum grows with the square root of the number of periods.
        error_seconds = self._longest_pause_seconds + _REPORT_DELAY_SECONDS
        limited_step_seconds_min = (
            limited.seconds - error_seconds * math.sqrt(limited.periods)
        ) / limited.steps
        top_step_seconds_max = (top.seconds + error_seconds * math.sqrt(top.periods)) / top.steps
        return max(0.0, limited_step_seconds_min / top_step_seconds_max - 1)

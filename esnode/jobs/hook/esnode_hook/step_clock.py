"""Times training steps, and tells them from warm-up and from pauses.

The job's speed is derived from the *steady* steps only. The first few intervals between steps are
warm-up. A later interval is a *pause*, such as an evaluation or a checkpoint, if it is much longer
than the usual interval.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

WARM_UP_INTERVALS = 5
PAUSE_RATIO = 1.5
_RECENT_INTERVALS = 32
_RECURRING_EVERY = 8
"""A delay at every eighth step or more often, such as a wait for data, is part of the steps."""
_JITTER_SECONDS = 0.05


class StepTotals(NamedTuple):
    """Sums since the first step. The steady sums leave out warm-up and pauses."""

    steps: float = 0
    steady_steps: float = 0
    steady_seconds: float = 0.0
    pause_seconds: float = 0.0
    longest_pause_seconds: float = 0.0
    pause_from_seconds: float = 0.0
    """A longer interval between two steps is a pause."""


class StepClock:
    """Sums up the steps of one process.

    Another thread may read `totals` and `stepped_at_seconds` (a monotonic time) at any moment.
    """

    def __init__(self, pause_ratio: float = PAUSE_RATIO) -> None:
        self.totals = StepTotals()
        self.stepped_at_seconds: float | None = None
        self._ended_at_seconds: float | None = None
        self._pause_ratio = pause_ratio
        self._intervals: deque[float] = deque(maxlen=_RECENT_INTERVALS)

    def add(self, now_seconds: float, steps: float = 1) -> None:
        """Count steps that have just ended."""
        self.count(now_seconds, steps)
        self.time(now_seconds, steps)

    def count(self, now_seconds: float, steps: float = 1) -> None:
        """Count steps that the host has issued. The device may still work on them."""
        self.stepped_at_seconds = now_seconds
        self.totals = self.totals._replace(steps=self.totals.steps + steps)

    def time(self, ended_at_seconds: float, steps: float = 1) -> None:
        """Time steps that were counted before, by the clock of the device that ran them."""
        previous_seconds = self._ended_at_seconds
        self._ended_at_seconds = ended_at_seconds
        if previous_seconds is not None:
            self.totals = self._with_interval(
                self.totals, ended_at_seconds - previous_seconds, steps
            )

    def _with_interval(self, totals: StepTotals, seconds: float, steps: float) -> StepTotals:
        is_pause = seconds > totals.pause_from_seconds
        self._intervals.append(seconds)
        count = len(self._intervals)
        # The usual interval is the longest one that recurs: the `place`-th longest of the recent
        # ones. It is never the very longest of several, which is often the model's compilation.
        place = min(count, max(2, count // _RECURRING_EVERY))
        usual_seconds = sorted(self._intervals)[-place]
        threshold = self._pause_ratio * usual_seconds + _JITTER_SECONDS
        if count <= WARM_UP_INTERVALS:
            return totals._replace(pause_from_seconds=threshold)
        if is_pause:
            return totals._replace(
                pause_seconds=totals.pause_seconds + max(0.0, seconds - usual_seconds),
                longest_pause_seconds=max(totals.longest_pause_seconds, seconds),
                pause_from_seconds=threshold,
            )
        return totals._replace(
            steady_steps=totals.steady_steps + steps,
            steady_seconds=totals.steady_seconds + seconds,
            pause_from_seconds=threshold,
        )

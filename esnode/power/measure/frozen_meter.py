"""Notices a meter that has stopped refreshing, even while the devices' draw is steady. No I/O.

An unchanged value alone proves nothing: a meter with coarse steps rightly repeats one value for
minutes. A repeat is suspicious only if this meter's own past makes it very unlikely, which is the
case in two situations:

- The meter is *noisy*: its value has moved up and straight down again, or the reverse, by more
  than a step, while the devices were steady, and it changed at most refreshes. Fans that follow a
  load move it only one way.
- The meter followed bursty devices up and down, and they still burst as much.

A meter that has never wavered cannot be checked in this way.
"""

from collections import deque
from itertools import pairwise
from math import copysign, inf, log, sqrt
from statistics import fmean
from typing import NamedTuple

from esnode.model.readings.power import METER_AGE_SECONDS_MAX
from esnode.power.measure.node_estimate.estimator import DrawEstimator
from esnode.power.measure.node_estimate.fit import MeterPoint

_CHANGES_MAX = 32
_RECENT_CHANGES = 12
_TURNS_MIN = 3
"""A drift or a change of load moves the value one way. Bursts reverse it again and again."""
_WAVERS_MIN = 2
"""How often noise must reverse the value between two readings. One spike of a CPU does so once."""
_STEADY_RATIO = 0.05
"""The devices are steady between two readings if they move by less than this part of the value."""
_STEPS_MIN = 1.5
"""A steady draw at the edge of a step makes a coarse meter alternate by one step."""
_NOISE_RATIO_MIN = 0.002
"""A smaller part of the reading may be an error of the fitted line."""
_NOISY_REFRESHES_MAX = 2.0
"""Noise changes the value at most refreshes. Rarer changes are load without a sensor, such as disks
or fans, which can rightly stay constant for hours.
"""
_DEVIATIONS = 3.0
_QUIETER_RATIO = 0.7
"""Noise comes partly from the load, so a meter may be steady below this part of a noisy reading."""
_BURST_RATIO_MIN = 0.1
"""Devices burst if their draw spans this part of the reading."""
_SAME_BURSTS_RATIO = 0.8
_SUSPECT_CHANCE = 1e-4
"""A value is suspect once a working meter would repeat it for so long with this probability."""
_LONGEST_RATIO = 1.5
"""Real meters' repeats come in runs, so a value must also outlast the longest recent one."""


class _Change(NamedTuple):
    """A new value of the meter."""

    point: MeterPoint
    after_seconds: float
    """How long the previous value lasted."""
    noise_watts: float
    """The part of the change that only noise explains."""


class FreezeDetector:
    """Follows one meter's changes, and judges how long its present value has lasted."""

    def __init__(self, estimator: DrawEstimator) -> None:
        self._estimator = estimator
        self._changes: deque[_Change] = deque(maxlen=_CHANGES_MAX)
        self._step_watts = inf
        """The smallest change so far, which bounds the meter's resolution."""
        self._wavered_watts: deque[float] = deque(maxlen=_WAVERS_MIN)
        """The latest readings at which noise reversed the value."""
        self._noisy_watts = inf
        """The lowest reading at which the meter has been noisy."""
        self._patience_seconds = inf
        """How long the present value may last; infinite if it may last for ever."""

    @property
    def patience_seconds(self) -> float | None:
        """How long a working meter may repeat the present value; None if it may do so for ever."""
        return None if self._patience_seconds == inf else self._patience_seconds

    def silence_ratio(self, now: float) -> float:
        """Return the age of the present value, as a multiple of the longest plausible one.

        Call this after each reading.
        """
        estimator = self._estimator
        point = estimator.fit.last
        if point is None:
            return 0.0
        if not self._changes or point.meter_watts != self._changes[-1].point.meter_watts:
            self._record(point)
        silent_seconds = now - estimator.timing.changed_seconds
        is_unchecked = silent_seconds > METER_AGE_SECONDS_MAX and self._patience_seconds == inf
        is_noisy = point.meter_watts >= _QUIETER_RATIO * self._noisy_watts
        if is_unchecked and (is_noisy or self._misses_bursts()):
            self._patience_seconds = self._plausible_seconds()
        return silent_seconds / self._patience_seconds

    def _record(self, point: MeterPoint) -> None:
        if not self._changes:
            self._changes.append(_Change(point, 0.0, 0.0))
            return
        before = self._changes[-1].point
        self._step_watts = min(self._step_watts, abs(point.meter_watts - before.meter_watts))
        # A real freeze must not teach that hours are plausible.
        seconds = min(point.at_seconds - before.at_seconds, self._patience_seconds)
        self._patience_seconds = inf
        self._changes.append(_Change(point, seconds, self._noise_watts(before, point)))
        previous, latest = self._changes[-2].noise_watts, self._changes[-1].noise_watts
        is_large = max(abs(previous), abs(latest)) > _STEPS_MIN * self._step_watts
        if previous * latest < 0 and is_large:
            self._wavered_watts.append(point.meter_watts)
            if len(self._wavered_watts) == _WAVERS_MIN and self._changes_at_most_refreshes():
                self._noisy_watts = min(self._noisy_watts, max(self._wavered_watts))

    def _changes_at_most_refreshes(self) -> bool:
        intervals, period = self._intervals_and_period()
        return fmean(intervals) <= _NOISY_REFRESHES_MAX * period

    def _intervals_and_period(self) -> tuple[list[float], float]:
        """Return how long the recent values lasted, and the time between two refreshes."""
        intervals = [change.after_seconds for change in self._changes if change.after_seconds]
        return intervals, self._estimator.timing.period_seconds or min(intervals)

    def _noise_watts(self, before: MeterPoint, point: MeterPoint) -> float:
        """Return the part of a change that neither steady devices nor the fit's error explain."""
        watts = (before.meter_watts + point.meter_watts) / 2
        if abs(point.devices.watts - before.devices.watts) > _STEADY_RATIO * watts:
            return 0.0
        ratio, variance = self._estimator.fit.unexplained_change(before, point)
        error_ratio = _NOISE_RATIO_MIN + _DEVIATIONS * sqrt(max(0.0, variance))
        return copysign(max(0.0, abs(ratio) - error_ratio) * watts, ratio)

    def _misses_bursts(self) -> bool:
        """Whether the devices still burst as they did while the meter followed them."""
        points = [change.point for change in self._changes][-_RECENT_CHANGES:]
        steps = [after.meter_watts - before.meter_watts for before, after in pairwise(points)]
        large_steps = [step for step in steps if abs(step) > _STEPS_MIN * self._step_watts]
        if _turns_count(large_steps) < _TURNS_MIN:
            return False
        history = self._estimator.history
        all_watts = history.since(points[0].at_seconds)
        silent_watts = history.since(points[-1].at_seconds)
        rise_watts = sum(max(0.0, after - before) for before, after in pairwise(silent_watts))
        span_watts = max(all_watts) - min(all_watts)
        # The devices must have risen and fallen. The end of the last burst is only a fall.
        fall_watts = rise_watts + silent_watts[0] - silent_watts[-1]
        return (
            span_watts > _BURST_RATIO_MIN * points[-1].meter_watts
            and max(silent_watts) - min(silent_watts) > _SAME_BURSTS_RATIO * span_watts
            and min(rise_watts, fall_watts) > _SAME_BURSTS_RATIO * span_watts
        )

    def _plausible_seconds(self) -> float:
        """Return how long a working meter repeats a value, if its refreshes are independent."""
        intervals, period = self._intervals_and_period()
        refreshes_count = max(1.0, fmean(intervals) / period) * len(intervals)
        # One repeat is added, because a few readings without any do not show that there are none.
        repeat_chance = 1 - len(intervals) / (refreshes_count + 1)
        repeats_count = log(_SUSPECT_CHANCE) / log(repeat_chance)
        return max(
            METER_AGE_SECONDS_MAX, (repeats_count + 1) * period, _LONGEST_RATIO * max(intervals)
        )


def _turns_count(changes: list[float]) -> int:
    return sum(before * after < 0 for before, after in pairwise(changes))

"""Forecasts a device's power demand from its recent draw and throttle flag.

Moving watts takes about three seconds, so the forecast is a distribution over that horizon: for
each limit, the probability that the device would use more. It mixes the last seconds with the last
minute. The last seconds count only as far as they have predicted this device's demand before, so a
long pause releases power and a pattern of short bursts does not.

A throttled device hides its demand, and counts as needing its maximum. That errs upwards, which
corrects itself: a limit above the true demand reveals it.
"""

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Sequence
from math import exp
from operator import neg

from cluster.base.structs import dataclass
from esnode.readings.limits import LimitRange

_HORIZON_SECONDS = 3.0
_RECENT_SECONDS = 2.0
_SUSTAINED_SECONDS = 8.0
"""A load that has lasted this long counts fully, whatever preceded it."""
_HISTORY_SECONDS = 60.0
_SAMPLE_SECONDS_MIN = 0.15
"""Polls are more frequent during a write; they must not weigh more."""
_UPDATE_SECONDS = 0.35
_STEPS = 20
_HEADROOM_RATIO = 1.04
_PERSISTENCE_MAX = 0.8
"""The weight of the last seconds without a history, and its upper bound."""
_PRIOR_RATIO = 0.12
"""Changes of this fraction of the range weigh as much as that initial assumption."""
_NOISE_RATIO = 0.08
"""A change of mean below this fraction of the range is ripple."""
_CHANGE_MIN = 0.04
"""A curve is replaced only if a probability has changed by this much."""
_LIKELY = 0.3


@dataclass(frozen=True, slots=True, kw_only=True)
class DemandCurve:
    """The probability that a device uses more than each of its limits."""

    limits_watts: tuple[float, ...]
    """Ascending, from the lowest limit to the highest."""
    probabilities: tuple[float, ...]
    values: tuple[float, ...]
    """The expected benefit of one more watt at each limit; see `marginal_value`."""
    likely_watts: float
    """The demand that the device is likely to reach."""

    @classmethod
    def of(cls, limits_watts: Sequence[float], probabilities: Sequence[float]) -> "DemandCurve":
        """Return the curve with these probabilities."""
        values = (
            probability * marginal_value(watts / limits_watts[-1])
            for probability, watts in zip(probabilities, limits_watts, strict=True)
        )
        return cls(
            limits_watts=tuple(limits_watts),
            probabilities=tuple(probabilities),
            values=tuple(values),
            likely_watts=_crossing(limits_watts, probabilities, _LIKELY),
        )

    @classmethod
    def saturated(cls, lowest_watts: int, highest_watts: int) -> "DemandCurve":
        """Return the curve of a device that uses any limit."""
        return cls.of(_steps(lowest_watts, highest_watts), (1.0,) * (_STEPS + 1))

    def watts_at(self, value: float) -> float:
        """Return the highest limit at which a watt is worth more than `value`."""
        return _crossing(self.limits_watts, self.values, value)


def _crossing(limits: Sequence[float], falling: Sequence[float], level: float) -> float:
    above = bisect_left(falling, -level, key=neg)
    if above in (0, len(falling)):
        return limits[min(above, len(falling) - 1)]
    part = (falling[above - 1] - level) / (falling[above - 1] - falling[above])
    return limits[above - 1] + part * (limits[above] - limits[above - 1])


def marginal_value(limit_ratio: float) -> float:
    """Return the benefit of one more watt for a device throttled at this part of its maximum.

    Throughput is concave in power and flat near the maximum; the exact shape matters little.
    """
    return max(0.0, 1.0 - limit_ratio) ** 2


class _Window:
    """The samples of the last `seconds`, kept sorted."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._samples: deque[tuple[float, float]] = deque()
        self.sorted: list[float] = []

    def add(self, watts: float, now: float) -> None:
        self._samples.append((now, watts))
        insort(self.sorted, watts)
        while now - self._samples[0][0] >= self._seconds:
            del self.sorted[bisect_right(self.sorted, self._samples.popleft()[1]) - 1]

    @property
    def mean(self) -> float:
        return sum(self.sorted) / len(self.sorted)

    def fractions_above(self, levels: Sequence[float]) -> list[float]:
        samples, count = self.sorted, len(self.sorted)
        return [1.0 - bisect_right(samples, watts) / count for watts in levels]


class DemandForecast:
    """One device's demand history and the curve derived from it."""

    def __init__(self, limits: LimitRange) -> None:
        self.range = limits
        self._limits = _steps(limits.minimum_watts, limits.maximum_watts)
        self._span = self._limits[-1] - self._limits[0]
        self._recent = _Window(_RECENT_SECONDS)
        self._sustained = _Window(_SUSTAINED_SECONDS)
        self._history = _Window(_HISTORY_SECONDS)
        self._predictions: deque[tuple[float, float, float]] = deque()
        """(time, recent mean, history mean), until the horizon has passed."""
        self._covariance = self._variance = 0.0
        self._sampled_seconds = self._updated_seconds = float("-inf")
        self.curve: DemandCurve | None = None

    def observe(self, draw_watts: float, *, is_throttled: bool, now: float) -> bool:
        """Record a reading, and return whether the curve changed."""
        if now - self._sampled_seconds < _SAMPLE_SECONDS_MIN:
            return False
        self._sampled_seconds = now
        low, high = self._limits[0], self._limits[-1]
        watts = high if is_throttled else min(high, max(low, draw_watts * _HEADROOM_RATIO))
        for window in (self._recent, self._sustained, self._history):
            window.add(watts, now)
        elapsed = now - self._updated_seconds
        if elapsed < _UPDATE_SECONDS:
            return False
        self._updated_seconds = now
        return self._update(self._persistence(watts, elapsed, now))

    def _persistence(self, watts: float, elapsed: float, now: float) -> float:
        """Return the weight of the last seconds, by least squares on earlier predictions."""
        recent, usual = self._recent.mean, self._history.mean
        self._predictions.append((now, recent, usual))
        rate = 1.0 - exp(-elapsed / _HISTORY_SECONDS)
        while now - self._predictions[0][0] >= _HORIZON_SECONDS:
            _, predicted, before = self._predictions.popleft()
            self._covariance += rate * ((predicted - before) * (watts - before) - self._covariance)
            self._variance += rate * ((predicted - before) ** 2 - self._variance)
        prior = (_PRIOR_RATIO * self._span) ** 2
        slope = (self._covariance + _PERSISTENCE_MAX * prior) / (self._variance + prior)
        significance = abs(recent - usual) / (_NOISE_RATIO * self._span) - 0.5
        return min(max(slope, 0.0), _PERSISTENCE_MAX) * min(max(significance, 0.0), 1.0)

    def _update(self, persistence: float) -> bool:
        # Samples end at the highest limit, so the last step looks just below it.
        levels = (*self._limits[:-1], self._limits[-1] - 0.5)
        recent, usual = self._recent.fractions_above(levels), self._history.fractions_above(levels)
        sustained_watts = self._sustained.sorted[0]
        probabilities = [
            1.0 if watts < sustained_watts else persistence * now + (1.0 - persistence) * before
            for watts, now, before in zip(levels, recent, usual, strict=True)
        ]
        if self.curve is not None and not _differ(self.curve.probabilities, probabilities):
            return False
        self.curve = DemandCurve.of(self._limits, probabilities)
        return True


def _steps(lowest_watts: int, highest_watts: int) -> tuple[float, ...]:
    span = max(1, highest_watts - lowest_watts)
    return tuple(lowest_watts + span * step / _STEPS for step in range(_STEPS + 1))


def _differ(old: Sequence[float], new: Sequence[float]) -> bool:
    """Whether any probability changed notably, or became certain."""
    return any(
        abs(one - other) >= _CHANGE_MIN or (other == 1.0 != one)
        for one, other in zip(old, new, strict=True)
    )

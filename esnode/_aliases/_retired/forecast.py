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
from math import exp, sqrt
from operator import neg

from cluster.base.structs import dataclass, replace
from esnode.readings.limits import LimitRange

_HORIZON_SECONDS = 5.0
"""A prediction is scored against the last seconds before this much later."""
_RECENT_SECONDS = 2.0
_SUSTAINED_SECONDS = 12.0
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
_CHANGE_SPREAD = 0.2
"""A curve is replaced only if a probability has changed by more than its sampling noise."""
_RARE = 0.02
"""No watts are held for demand that is rarer than this."""
_LIKELY = 0.3
_RIPPLE_SECONDS = 0.7
_RIPPLE_RATIO = 1.1
_MOVE_COST = 0.15
"""Weaker persistence does not pay for the watts that idle during a move."""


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
    reserve_watts: float = 0.0
    """The serving reserve that the curve includes."""

    @classmethod
    def of(
        cls,
        limits_watts: Sequence[float],
        probabilities: Sequence[float],
        uncapped_watts: float | None = None,
    ) -> "DemandCurve":
        """Return the curve with these probabilities, and the busy draw if that is known."""
        values = (
            probability * marginal_value(watts / (uncapped_watts or limits_watts[-1]))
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

    @classmethod
    def fixed(cls, watts: float) -> "DemandCurve":
        """Return a curve that outbids every forecast for this limit."""
        return cls(limits_watts=(watts,), probabilities=(0.0,), values=(0.0,), likely_watts=watts)

    def with_reserve(self, watts: float, least: float, uncapped_watts: float) -> "DemandCurve":
        """Return this curve with certain demand up to `watts`, and at least `least` above.

        Watts are worth nothing above `uncapped_watts`.
        """
        below = bisect_left(self.limits_watts, watts)
        if below < len(self.limits_watts):  # a step at `watts`
            limits = (*self.limits_watts[:below], watts, watts, *self.limits_watts[below:])
            above = (self.probabilities[below], *self.probabilities[below:])
            probabilities = (*(1.0,) * (below + 1), *(max(least, one) for one in above))
        else:
            limits, probabilities = self.limits_watts, (1.0,) * below
        curve = DemandCurve.of(limits, probabilities, uncapped_watts)
        likely_watts = max(watts, min(self.likely_watts, uncapped_watts))
        return replace(curve, likely_watts=likely_watts, reserve_watts=watts)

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


@dataclass(frozen=True, slots=True, kw_only=True)
class RecentLoad:
    """One GPU over the last seconds."""

    demand_watts: float | None
    """The mean draw with headroom; None if the GPU was throttled at any time."""
    throttled_at_watts: float | None
    """The lowest draw, if the GPU was throttled throughout."""
    range: LimitRange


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
        self._throttled_seconds = self._free_seconds = float("-inf")
        self._free_draws = _Window(_SUSTAINED_SECONDS)
        self._throttled_draws = _Window(_RECENT_SECONDS)
        self._constant_watts: float | None = None
        """The value of all samples at the last update, as when a device stays idle or throttled."""
        self.curve: DemandCurve | None = None

    @property
    def recent(self) -> RecentLoad:
        """What the last seconds reveal about the demand. Needs at least one reading."""
        since = self._sampled_seconds - _RECENT_SECONDS
        is_visible, is_hidden = self._throttled_seconds < since, self._free_seconds < since
        return RecentLoad(
            demand_watts=self._recent.mean if is_visible else None,
            throttled_at_watts=self._throttled_draws.sorted[0] if is_hidden else None,
            range=self.range,
        )

    def observe(self, draw_watts: float, *, is_throttled: bool, now: float) -> bool:
        """Record a reading, and return whether the curve changed."""
        if now - self._sampled_seconds < _SAMPLE_SECONDS_MIN:
            return False
        # Under a steady load, polls are further apart than a ripple lasts.
        is_brief = self._free_seconds >= min(self._sampled_seconds, now - _RIPPLE_SECONDS)
        self._sampled_seconds = now
        if is_throttled:
            self._throttled_seconds = now
            self._throttled_draws.add(draw_watts, now)
        else:
            self._free_seconds = now
            self._free_draws.add(draw_watts, now)
        low, high = self._limits[0], self._limits[-1]
        watts = min(high, max(low, draw_watts * _HEADROOM_RATIO))
        if is_throttled:
            is_ripple = is_brief and self._is_often_approached(draw_watts)
            watts = min(high, watts * _HEADROOM_RATIO) if is_ripple else high
        for window in (self._recent, self._sustained, self._history):
            window.add(watts, now)
        elapsed = now - self._updated_seconds
        if elapsed < _UPDATE_SECONDS:
            return False
        self._updated_seconds = now
        return self._update(self._persistence(elapsed, now))

    def _is_often_approached(self, limit_watts: float) -> bool:
        draws = self._free_draws.sorted
        return bool(draws) and limit_watts <= _RIPPLE_RATIO * draws[-1]

    def _persistence(self, elapsed: float, now: float) -> float:
        """Return the weight of the last seconds, by least squares on earlier predictions."""
        recent, usual = self._recent.mean, self._history.mean
        self._predictions.append((now, recent, usual))
        rate = 1.0 - exp(-elapsed / _HISTORY_SECONDS)
        while now - self._predictions[0][0] >= _HORIZON_SECONDS:
            _, predicted, before = self._predictions.popleft()
            self._covariance += rate * ((predicted - before) * (recent - before) - self._covariance)
            self._variance += rate * ((predicted - before) ** 2 - self._variance)
        prior = (_PRIOR_RATIO * self._span) ** 2
        slope = (self._covariance + _PERSISTENCE_MAX * prior) / (self._variance + prior)
        slope = (slope - _MOVE_COST) / (1.0 - _MOVE_COST / _PERSISTENCE_MAX)
        significance = abs(recent - usual) / (_NOISE_RATIO * self._span) - 0.5
        return min(max(slope, 0.0), _PERSISTENCE_MAX) * min(max(significance, 0.0), 1.0)

    def _update(self, persistence: float) -> bool:
        lowest, highest = self._history.sorted[0], self._history.sorted[-1]
        if lowest == highest == self._constant_watts:
            return False
        self._constant_watts = lowest if lowest == highest else None
        # Samples end at the highest limit, so the last step looks just below it.
        levels = (*self._limits[:-1], self._limits[-1] - 0.5)
        recent, usual = self._recent.fractions_above(levels), self._history.fractions_above(levels)
        sustained_watts = self._sustained.sorted[0]
        probabilities = [
            1.0
            if watts < sustained_watts
            else max(0.0, persistence * now + (1.0 - persistence) * before - _RARE) / (1.0 - _RARE)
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
        abs(before - other) >= _CHANGE_MIN + _CHANGE_SPREAD * sqrt(abs(before * (1.0 - before)))
        or (other == 1.0 != before)
        or (other == 0.0 and before > _RARE)
        for before, other in zip(old, new, strict=True)
    )

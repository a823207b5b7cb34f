"""Estimates the draw in case the load changed shortly before the history began.

The main fit assumes that it did not. It takes a slow meter's response to that change for a low
level, noise or another timing, and needs minutes to recover. Here each timing candidate has its
own lines: one without a change, and one for each of a few times of a change of unknown size.
"""

from math import exp, inf, log, sqrt
from typing import NamedTuple

from esnode.power.measure.node_estimate._likelihood import SLOPE, SLOPE_ERROR
from esnode.power.measure.node_estimate.history import DrawHistory
from esnode.power.measure.node_estimate.timing import _CANDIDATES, _candidate_means

_DURATION_SECONDS = 700.0
"""The longest window, and time for the main fit to recover."""
_SPACING_SECONDS = 3.0
_SPACING_RATIO = 0.06
"""To save CPU time, readings count this far apart, or this part of the history's length."""
_SLOW_SECONDS = 15
"""The main fit recovers soon enough from a shorter lag and window."""
_CHANGE_RATIOS = (0.0, 0.2, 0.4, 0.6, 0.8)
"""How long before the history the load changed, as parts of the lag and window."""
_CHANGE_SCORE = -1.5
"""Log odds of each of those against no change, before any reading."""
_NOISE_RATIOS = (0.01, 0.03, 0.12)
_INLET_RATIO = 1.25
_INLET_RATIO_ERROR = 0.04
_INLET_SCORE_MIN = -8.0
"""Few nodes draw less than this multiple of their devices' draw, so such a line scores less."""
_GRID_RATIO = 0.2
_GRID_WINDOWS = 3
"""The true times lie between the hypotheses. This part of a rise counts as an error, which fades
over this many windows."""
_SCORE_MIN = -30.0
_LIKELY_CHANCE = 0.9
_RISK_MIN = 0.02
_RISK_MAX = 0.25
"""The chance that the right line is above the high estimate. It falls as a change becomes likely,
because a rising meter does not show where it will stop."""


class _Line(NamedTuple):
    score: float
    devices_watts: float
    meter_watts: float
    slope: float
    error_watts: float


class _Hypothesis:
    """Regresses the readings on the devices' draw and on their part before the change."""

    def __init__(self, candidate: int, change_seconds: float) -> None:
        self.candidate = candidate
        self.change_seconds = change_seconds
        self._sums = [0.0] * 10
        self.line = _Line(0.0, 0.0, 0.0, SLOPE, 0.0)

    def add(self, meter_watts: float, x: float, known_seconds: float, first_watts: float) -> None:
        """Refit with a reading and the devices' draw `x`. A change is about `first_watts`."""
        lag, window = _CANDIDATES[self.candidate]
        before = (lag + window - known_seconds - self.change_seconds) / (window or 1)
        u = first_watts * min(1.0, max(0.0, before))
        y = meter_watts - SLOPE * x
        terms = (1, x, u, y, x * x, x * u, x * y, u * u, u * y, y * y)
        self._sums = [total + term for total, term in zip(self._sums, terms, strict=True)]
        n, x, u, y, xx, xu, xy, uu, uy, yy = self._sums
        x = x / n
        u = u / n
        y = y / n
        xx = xx - n * x * x
        xu = xu - n * x * u
        xy = xy - n * x * y
        uu = uu - n * u * u
        uy = uy - n * u * y
        yy = yy - n * y * y
        mean = max(1.0, y + SLOPE * x)
        lines = []
        for ratio in _NOISE_RATIOS:
            noise = (ratio * mean) ** 2
            a = xx + noise / SLOPE_ERROR**2
            b = uu + noise
            determinant = max(a * b - xu * xu, noise**2)
            steeper = (b * xy - xu * uy) / determinant
            change = (a * uy - xu * xy) / determinant
            misfit = (yy - steeper * xy - change * uy) / noise
            score = -(misfit + (n - 3) * log(noise) + log(determinant)) / 2
            error = u * sqrt(noise * a / determinant)
            lines.append((score, x, mean - change * u, SLOPE + steeper, error, change))
        score, x, level, slope, error, change = max(lines)
        inlet_ratio = (level + error + slope * (first_watts - x)) / first_watts
        shortfall = max(0.0, _INLET_RATIO - inlet_ratio) / _INLET_RATIO_ERROR
        score += max(_INLET_SCORE_MIN, -(shortfall**2) / 2)
        if self.change_seconds < inf:
            score += _CHANGE_SCORE
            left = max(0.0, 1 - known_seconds / (_GRID_WINDOWS * (lag + window)))
            error += _GRID_RATIO * left * max(0.0, -change * first_watts)
        self.line = _Line(score, x, level, slope, error)


class EarlierLoad:
    """The hypotheses about the load before one history that the readings still allow."""

    def __init__(self, history: DrawHistory) -> None:
        self._history, self._start_seconds = history, history.start_seconds
        self._due_seconds = -inf
        self._hypotheses = [_Hypothesis(index, inf) for index in range(len(_CANDIDATES))]
        self._hypotheses += [
            _Hypothesis(index, ratio * (lag + window))
            for index, (lag, window) in enumerate(_CANDIDATES)
            if lag + window >= _SLOW_SECONDS
            for ratio in _CHANGE_RATIOS
        ]
        self._changes: list[tuple[_Line, float]] = []
        """The likely lines that include a change, and their chances."""

    def is_over(self, now: float) -> bool:
        """Whether the main fit needs no more correction, or the history has started again."""
        start = self._start_seconds
        return now - start > _DURATION_SECONDS or self._history.start_seconds != start

    def add(self, watts: float, at_seconds: float) -> None:
        """Score the hypotheses by a new reading."""
        if at_seconds < self._due_seconds:
            return
        known = at_seconds - self._start_seconds
        first = max(1.0, self._history.first_watts)
        self._due_seconds = at_seconds + max(_SPACING_SECONDS, _SPACING_RATIO * known)
        means = _candidate_means(self._history, at_seconds, None)
        for one in self._hypotheses:
            one.add(watts, means[one.candidate], known, first)
        best = max(one.line.score for one in self._hypotheses)
        self._hypotheses = [one for one in self._hypotheses if one.line.score > best + _SCORE_MIN]
        total = sum(exp(one.line.score - best) for one in self._hypotheses)
        self._changes = [
            (one.line, chance)
            for one in self._hypotheses
            if one.change_seconds < inf and (chance := exp(one.line.score - best) / total) > 1e-3
        ]

    def least_watts(self, devices_watts: float) -> tuple[float, float]:
        """Return lower bounds for the estimate and the high estimate; 0 if a change is unlikely."""
        risk = _RISK_MAX * (1 - sum(chance for _, chance in self._changes))
        return (
            self._quantile(devices_watts, -1, _LIKELY_CHANCE),
            self._quantile(devices_watts, 1, max(_RISK_MIN, risk)),
        )

    def _quantile(self, devices_watts: float, deviations: float, chance_above: float) -> float:
        draws = [
            (meter + slope * (devices_watts - devices) + deviations * error, chance)
            for (_, devices, meter, slope, error), chance in self._changes
        ]
        for watts, chance in sorted(draws, reverse=True):
            chance_above -= chance
            if chance_above <= 0:
                return watts
        return 0.0

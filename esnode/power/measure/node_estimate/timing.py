"""Learns which period a meter's readings describe. Few meters declare it, and some wrongly.

Each candidate is a lag and an averaging window. A reading favours the candidates under which the
devices' draw predicts it best, so the timing becomes known when the load or the cap changes.
"""

from collections import deque
from collections.abc import Sequence
from math import exp, inf, log1p
from statistics import median_low

from cluster.base.structs import dataclass
from esnode.power.measure.node_estimate._likelihood import SLOPE, log_likelihood
from esnode.power.measure.node_estimate.history import DrawHistory

LEAD_SECONDS = 1
"""GPUs report an average, so an instantaneous meter can be this far ahead of them."""
_CANDIDATES = (
    (-LEAD_SECONDS, 0),
    *((lag, window) for window in (0, 1, 2, 3, 5, 7, 10) for lag in (0, 1, 2, 3, 4, 6, 10, 15, 30)),
    *((lag, window) for window in (15, 20, 30, 45, 60) for lag in (0, 2, 5, 10, 20)),
    *((2, window) for window in (25, 37, 52, 75, 90, 120, 150, 180, 240, 300)),
    *((60, window) for window in (0, 10, 60)),
)
"""(lag, window) in seconds."""
_OFFSETS = sorted({offset for lag, window in _CANDIDATES for offset in (lag, lag + window)})
_SCORE_MIN = -25.0
"""The lowest log odds against the best candidate, so that a mistake can be undone."""
_PLAUSIBLE_SCORE = -7.0
_DEGREES_OF_FREEDOM = 4
"""Errors follow Student's t distribution, so that one outlier decides little."""
_GRID_RATIO = 0.1
"""The true timing can lie this far from the nearest candidate."""
_USUAL_PERIOD_SECONDS = 12.0
"""Until the period is known, an unchanged value counts again after this long."""
_PERIOD_SECONDS_MAX = 65.0


@dataclass(frozen=True, slots=True, kw_only=True)
class MatchedDraw:
    """The devices' draw over the period that one reading describes."""

    watts: float
    error_watts: float
    """Standard deviation, because the period is not known exactly."""
    reach_seconds: float
    """How long before the reading the period began."""
    unknown_ratio: float
    """The part of the period that lies before the history."""


class MeterTiming:
    """The refresh period, lag and averaging window of one meter."""

    def __init__(self) -> None:
        self._scores = [0.0] * len(_CANDIDATES)
        self._intervals: deque[float] = deque(maxlen=9)
        self._watts: float | None = None
        self._is_steady = False
        self._first_seconds = self._counted_seconds = -inf
        self.changed_seconds = -inf
        """When the present value first appeared."""
        self.longest_seconds = float(_OFFSETS[-1])
        """How far back a new reading may reach, under any plausible candidate."""
        self.delay_seconds: float | None = None
        """Lag plus half the window; None until the readings have shown it."""

    @property
    def period_seconds(self) -> float | None:
        """The time between new values; None until it has been seen."""
        return median_low(sorted(self._intervals)[:3]) if len(self._intervals) > 2 else None

    @property
    def is_period_assumed(self) -> bool:
        """Whether an unchanged value may have been counted again before the meter refreshed."""
        is_usual = min(self._intervals, default=inf) <= _USUAL_PERIOD_SECONDS
        return not (is_usual or self._is_steady or self.period_seconds is not None)

    @property
    def shortest_interval_seconds(self) -> float | None:
        """The shortest recent time between two new values; None before the second."""
        return min(self._intervals, default=None)

    @property
    def is_slow(self) -> bool:
        """Whether the period has turned out longer than was assumed."""
        return self.period_seconds is not None and min(self._intervals) > _USUAL_PERIOD_SECONDS

    def is_new(self, watts: float, at_seconds: float) -> bool:
        """Whether a polled value is a new reading, and not the last one again."""
        if at_seconds <= self._counted_seconds:
            return False
        if watts != self._watts:
            if self._watts is None:
                self._first_seconds = at_seconds
            elif self.changed_seconds > self._first_seconds:
                self._intervals.append(at_seconds - self.changed_seconds)
            self._watts = watts
            self.changed_seconds = at_seconds
        else:
            shortest = min(self._intervals, default=inf)
            is_bounded = shortest <= _USUAL_PERIOD_SECONDS or self.period_seconds is not None
            wait = 1.5 * shortest + 1 if is_bounded else _USUAL_PERIOD_SECONDS
            if at_seconds - self._counted_seconds < wait:
                return False
            self._is_steady |= at_seconds - self.changed_seconds > _PERIOD_SECONDS_MAX
        self._counted_seconds = at_seconds
        return True

    def first_shown_seconds(self, at_seconds: float) -> float:
        """Return when a counted value may have appeared. A repeat can be the same reading."""
        return min(at_seconds, max(self.changed_seconds, at_seconds - _USUAL_PERIOD_SECONDS))

    def forget_scores(self) -> None:
        """Make all candidates equally likely, before the readings are matched again."""
        self._scores = [0.0] * len(_CANDIDATES)

    def rescore(
        self, history: DrawHistory, readings: Sequence[tuple[float, float]]
    ) -> list[MatchedDraw]:
        """Score each candidate by its own line through all (time, watts) readings, and match them.

        A shared line would take a wrong timing for noise, and the noise would then hide the timing.
        """
        meter_watts = [watts for _, watts in readings]
        ranges = [(*_instant_range(history, at), at, watts) for at, watts in readings]
        _, _, steadiest_at, steadiest = min(ranges, key=lambda one: one[1] - one[0])
        # A measured draw anchors the line: a range's ends are extrapolated, and may never occur.
        anchor = history.mean_watts(steadiest_at + LEAD_SECONDS, 0)
        rows = {
            at: _candidate_means(history, at, anchor + (watts - steadiest) / SLOPE)
            for at, watts in readings
        }
        series = list(zip(*rows.values(), strict=True))
        scores = {deps: log_likelihood(meter_watts, deps) for deps in set(series)}
        self._set_scores([scores[deps] for deps in series])
        return [self._weigh(history, at, deps) for at, deps in rows.items()]

    def match(
        self, history: DrawHistory, at_seconds: float, implied: tuple[float, float] | None
    ) -> MatchedDraw:
        """Score the candidates by a reading, and return the devices' draw over its period.

        `implied` is the devices' draw that would explain the reading, and its variance.
        """
        deps = _candidate_means(history, at_seconds, implied[0] if implied else None)
        if implied is not None:
            self._score(deps, *implied)
        return self._weigh(history, at_seconds, deps)

    def _weigh(self, history: DrawHistory, at_seconds: float, deps: list[float]) -> MatchedDraw:
        """Average the candidates' draws by their scores."""
        known_seconds = at_seconds - history.start_seconds
        total = first = second = reach = unknown = 0.0
        for score, mean, (lag, window) in zip(self._scores, deps, _CANDIDATES, strict=True):
            if score > 2 * _PLAUSIBLE_SCORE:
                weight = exp(score)
                total = total + weight
                first = first + weight * mean
                second = second + weight * mean**2
                reach = reach + weight * max(0, lag + window)
                if lag + window > known_seconds:
                    unknown += weight * min(1.0, (lag + window - known_seconds) / (window or 1))
        best = self._scores.index(0.0)
        longer_lag, longer_window = (seconds * (1 + _GRID_RATIO) for seconds in _CANDIDATES[best])
        off_grid = history.mean_watts(at_seconds - longer_lag, longer_window) - deps[best]
        lag, window = _CANDIDATES[best]
        later, earlier = (
            history.mean_watts(at_seconds - lag + shift, window)
            for shift in (LEAD_SECONDS, -LEAD_SECONDS)
        )
        # Candidates are whole seconds apart, which matters while the devices' draw is changing.
        off_grid = max(abs(off_grid), abs(later - earlier) / 2)
        variance = max(0.0, second / total - (first / total) ** 2) + off_grid**2
        return MatchedDraw(
            watts=first / total,
            error_watts=variance**0.5,
            reach_seconds=reach / total,
            unknown_ratio=unknown / total,
        )

    def _score(self, deps: list[float], implied_watts: float, variance: float) -> None:
        scale = _DEGREES_OF_FREEDOM * variance
        exponent = (_DEGREES_OF_FREEDOM + 1) / 2
        scores = [
            score - exponent * log1p((mean - implied_watts) ** 2 / scale)
            for score, mean in zip(self._scores, deps, strict=True)
        ]
        self._set_scores(scores)

    def _set_scores(self, scores: list[float]) -> None:
        best = max(scores)
        self._scores = [max(_SCORE_MIN, score - best) for score in scores]
        plausible = [
            candidate
            for score, candidate in zip(self._scores, _CANDIDATES, strict=True)
            if score > _PLAUSIBLE_SCORE
        ]
        self.longest_seconds = max(lag + window for lag, window in plausible)
        lag, window = _CANDIDATES[scores.index(best)]
        delays = [other_lag + other_window / 2 for other_lag, other_window in plausible]
        is_known = max(delays) - min(delays) <= 4 + (lag + window / 2) / 2
        self.delay_seconds = max(0.0, lag + window / 2) if is_known else None


def _candidate_means(
    history: DrawHistory, at_seconds: float, implied_watts: float | None
) -> list[float]:
    """Return the devices' draw over each candidate's period."""
    points = {offset: history.at(at_seconds - offset) for offset in _OFFSETS}
    deps = [
        (points[lag][1] - points[lag + window][1]) / window if window else points[lag][0]
        for lag, window in _CANDIDATES
    ]
    if implied_watts is not None:
        low, high = _instant_range(history, at_seconds)
        deps[0] = min(high, max(low, implied_watts))
    return deps


def _instant_range(history: DrawHistory, at_seconds: float) -> tuple[float, float]:
    """Bound the draw at an instant. The GPUs' averages may show only half of a change."""
    before, at, after = (history.at(at_seconds + n * LEAD_SECONDS)[0] for n in (-1, 0, 1))
    draws = (after, 2 * at - before, 2 * after - at)
    return min(draws), max(draws)

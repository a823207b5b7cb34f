"""Learns which period a meter's readings describe. Few meters declare it, and some wrongly.

Each candidate is a lag and an averaging window. A reading favours the candidates under which the
devices' draw predicts it best, so the timing becomes known when the load or the cap changes.
"""

from collections import deque
from collections.abc import Sequence
from math import exp, inf, log1p
from statistics import median_low

from cluster.base.structs import dataclass
from esnode.power.measure.node_estimate.history import DrawHistory
from esnode.power.measure.node_estimate.likelihood import SLOPE, log_likelihood

LEAD_SECONDS = 1
"""GPUs report an average, so an instantaneous meter can be this far ahead of them."""
CANDIDATES = (
    (-LEAD_SECONDS, 0),
    *((lag, window) for window in (0, 1, 2, 3, 5, 7, 10) for lag in (0, 1, 2, 3, 4, 6, 10, 15, 30)),
    *((lag, window) for window in (15, 20, 30, 45, 60) for lag in (0, 2, 5, 10, 20)),
    *((2, window) for window in (25, 37, 52, 75, 90, 120, 150, 180, 240, 300)),
    *((60, window) for window in (0, 10, 60)),
)
"""(lag, window) in seconds."""
_OFFSETS = sorted({offset for lag, window in CANDIDATES for offset in (lag, lag + window)})
_SCORE_MIN = -25.0
"""The lowest log odds against the best candidate, so that a mistake can be undone."""
_PLAUSIBLE_SCORE = -7.0
"""Candidates with lower log odds against the best one are ruled out."""
_DEGREES_OF_FREEDOM = 4
"""Errors follow Student's t distribution, so that one outlier decides little."""
_GRID_RATIO = 0.1
"""The true timing can lie this far from the nearest candidate."""
_USUAL_PERIOD_SECONDS = 12.0
"""Until the period is known, an unchanged value counts again after this long."""
PERIOD_SECONDS_MAX = 65.0
LATE_METER_SECONDS = 65.0
"""Most meters show a change of the load within this time, even those that average a minute."""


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
    """The refresh period, lag and averaging window of one meter.

    `is_new` learns the period from the times at which the value changes. `match` learns the lag and
    the window: it keeps a score, the log odds against the best, for each of `CANDIDATES`.
    """

    def __init__(self) -> None:
        self._scores = [0.0] * len(CANDIDATES)
        self._intervals: deque[float] = deque(maxlen=9)
        """The latest times between two changes of the value."""
        self._watts: float | None = None
        self._is_steady = False
        """A value has outlasted the longest period, so the meter really repeats values."""
        self._first_seconds = -inf
        self._counted_seconds = -inf
        self.changed_seconds = -inf
        """When the present value first appeared."""
        self.longest_seconds = float(_OFFSETS[-1])
        """How far back a new reading may reach, under any plausible candidate."""
        self.delay_seconds: float | None = None
        """Lag plus half the window; None until the readings have shown it."""

    @property
    def has_changed(self) -> bool:
        """Whether the meter has shown a second value."""
        return self.changed_seconds > self._first_seconds

    @property
    def period_seconds(self) -> float | None:
        """The time between new values; None until it has been seen."""
        if len(self._intervals) < 3:
            return None
        # A value can be measured twice in a row, so only the shortest intervals show the period.
        return median_low(sorted(self._intervals)[:3])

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
        """Whether a polled value is a new reading, and not the last one again.

        Call this once for each poll: it also records the value, and learns the period from it.
        """
        if at_seconds <= self._counted_seconds:
            return False
        if watts != self._watts:
            if self._watts is None:
                self._first_seconds = at_seconds
            elif self.has_changed:  # the first value's age is unknown
                self._intervals.append(at_seconds - self.changed_seconds)
            self._watts = watts
            self.changed_seconds = at_seconds
        else:
            # An unchanged value counts again once the meter must have refreshed.
            shortest = min(self._intervals, default=inf)
            is_bounded = shortest <= _USUAL_PERIOD_SECONDS or self.period_seconds is not None
            wait = 1.5 * shortest + 1 if is_bounded else _USUAL_PERIOD_SECONDS
            if at_seconds - self._counted_seconds < wait:
                return False
            self._is_steady |= at_seconds - self.changed_seconds > PERIOD_SECONDS_MAX
        self._counted_seconds = at_seconds
        return True

    def first_shown_seconds(self, at_seconds: float) -> float:
        """Return when a counted value may have appeared. A repeat can be the same reading."""
        return min(at_seconds, max(self.changed_seconds, at_seconds - _USUAL_PERIOD_SECONDS))

    def rescore(
        self, history: DrawHistory, readings: Sequence[tuple[float, float]]
    ) -> list[MatchedDraw]:
        """Score each candidate by its own line through all (time, watts) readings, and match them.

        A shared line would take a wrong timing for noise, and the noise would then hide the timing.
        """
        meter_watts = [watts for _, watts in readings]

        def uncertainty_watts(reading: tuple[float, float]) -> float:
            at, _ = reading
            low, high = _instant_range(history, at)
            return high - low

        steadiest_at, steadiest = min(readings, key=uncertainty_watts)
        # A measured draw anchors the line: a range's ends are extrapolated, and may never occur.
        anchor = history.mean_watts(steadiest_at + LEAD_SECONDS, 0)
        rows = {
            at: candidate_means(history, at, anchor + (watts - steadiest) / SLOPE)
            for at, watts in readings
        }
        # One series per candidate. Many are equal, so each distinct one is scored once.
        series = list(zip(*rows.values(), strict=True))
        scores = {means: log_likelihood(meter_watts, means) for means in set(series)}
        self._set_scores([scores[means] for means in series])
        return [self._weighted_match(history, at, means) for at, means in rows.items()]

    def match(
        self, history: DrawHistory, at_seconds: float, implied: tuple[float, float] | None
    ) -> MatchedDraw:
        """Score the candidates by a reading, and return the devices' draw over its period.

        `implied` is the devices' draw that would explain the reading, and its variance.
        """
        means = candidate_means(history, at_seconds, implied[0] if implied else None)
        if implied is not None:
            self._score_candidates(means, *implied)
        return self._weighted_match(history, at_seconds, means)

    def _weighted_match(
        self, history: DrawHistory, at_seconds: float, means: list[float]
    ) -> MatchedDraw:
        """Average the candidates' draws by their scores."""
        known_seconds = at_seconds - history.start_seconds
        total = 0.0
        watts_sum = 0.0
        squares_sum = 0.0
        reach = 0.0
        unknown = 0.0
        for score, mean, (lag, window) in zip(self._scores, means, CANDIDATES, strict=True):
            if score > 2 * _PLAUSIBLE_SCORE:
                weight = exp(score)
                total += weight
                watts_sum += weight * mean
                squares_sum += weight * mean**2
                reach += weight * max(0, lag + window)
                if lag + window > known_seconds:
                    unknown += weight * min(1.0, (lag + window - known_seconds) / (window or 1))

        # The true timing lies between the candidates, which adds an error of its own.
        best = self._scores.index(0.0)
        lag, window = CANDIDATES[best]
        stretch = 1 + _GRID_RATIO
        off_grid = history.mean_watts(at_seconds - lag * stretch, window * stretch) - means[best]
        later = history.mean_watts(at_seconds - lag + LEAD_SECONDS, window)
        earlier = history.mean_watts(at_seconds - lag - LEAD_SECONDS, window)
        # Candidates are whole seconds apart, which matters while the devices' draw is changing.
        off_grid = max(abs(off_grid), abs(later - earlier) / 2)
        mean_watts = watts_sum / total
        variance = max(0.0, squares_sum / total - mean_watts**2) + off_grid**2
        return MatchedDraw(
            watts=mean_watts,
            error_watts=variance**0.5,
            reach_seconds=reach / total,
            unknown_ratio=unknown / total,
        )

    def _score_candidates(self, means: list[float], implied_watts: float, variance: float) -> None:
        """Lower each candidate's score by how badly its draw explains a reading."""
        scale = _DEGREES_OF_FREEDOM * variance
        exponent = (_DEGREES_OF_FREEDOM + 1) / 2
        scores = [
            score - exponent * log1p((mean - implied_watts) ** 2 / scale)
            for score, mean in zip(self._scores, means, strict=True)
        ]
        self._set_scores(scores)

    def _set_scores(self, scores: list[float]) -> None:
        """Store the scores relative to the best, and update the delay and the longest reach."""
        best = max(scores)
        self._scores = [max(_SCORE_MIN, score - best) for score in scores]
        plausible = [
            candidate
            for score, candidate in zip(self._scores, CANDIDATES, strict=True)
            if score > _PLAUSIBLE_SCORE
        ]
        self.longest_seconds = max(lag + window for lag, window in plausible)
        lag, window = CANDIDATES[scores.index(best)]
        delays = [other_lag + other_window / 2 for other_lag, other_window in plausible]
        is_known = max(delays) - min(delays) <= 4 + (lag + window / 2) / 2
        self.delay_seconds = max(0.0, lag + window / 2) if is_known else None


def candidate_means(
    history: DrawHistory, at_seconds: float, implied_watts: float | None
) -> list[float]:
    """Return the devices' draw over each candidate's period."""
    draws = {}
    joules = {}
    for offset in _OFFSETS:
        draws[offset], joules[offset] = history.at(at_seconds - offset)
    means = [
        (joules[lag] - joules[lag + window]) / window if window else draws[lag]
        for lag, window in CANDIDATES
    ]
    if implied_watts is not None:
        # The first candidate is an instantaneous meter, which may have seen any draw in this range.
        low, high = _instant_range(history, at_seconds)
        means[0] = min(high, max(low, implied_watts))
    return means


def _instant_range(history: DrawHistory, at_seconds: float) -> tuple[float, float]:
    """Bound the draw at an instant. The GPUs' averages may show only half of a change."""
    before, _ = history.at(at_seconds - LEAD_SECONDS)
    at, _ = history.at(at_seconds)
    after, _ = history.at(at_seconds + LEAD_SECONDS)
    draws = (after, 2 * at - before, 2 * after - at)
    return min(draws), max(draws)

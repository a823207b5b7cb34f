"""Estimates the draw in case the load changed shortly before the history began.

A node's power meter (usually its BMC) is slow: a reading describes a *window* of time that ended a
*lag* ago. The *main fit*, in `estimator`, learns a straight line from the GPUs' draw to the
readings, and needs the *history* of that draw to do so. Just after the agent starts, a reading may
describe a time before that history. A *timing candidate* is one possible lag and window.

The main fit assumes that it did not. It takes a slow meter's response to that change for a low
level, noise or another timing, and needs minutes to recover. Here each timing candidate has its
own lines: one without a change, and one for each of a few times of a change of unknown size.
"""

from math import exp, inf, log, sqrt
from typing import NamedTuple

from esnode.power.measure.node_estimate.history import DrawHistory
from esnode.power.measure.node_estimate.likelihood import SLOPE, SLOPE_ERROR
from esnode.power.measure.node_estimate.timing import CANDIDATES, candidate_means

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
"""The noise levels that each line is fitted with, as parts of the reading."""
_INLET_RATIO = 1.25
_INLET_RATIO_ERROR = 0.04
_INLET_SCORE_MIN = -8.0
"""Few nodes draw less than this multiple of their devices' draw, so such a line scores less."""
_GRID_RATIO = 0.2
_GRID_WINDOWS = 3
"""The true times lie between the hypotheses. This part of a rise counts as an error, which fades
over this many windows."""
_SCORE_MIN = -30.0
"""A hypothesis is dropped once its log odds against the best are this low."""
_LIKELY_CHANCE = 0.9
"""The estimate is raised only to a draw that is reached with this chance."""
_RISK_MIN = 0.02
_RISK_MAX = 0.25
"""The chance that the right line is above the high estimate. It falls as a change becomes likely,
because a rising meter does not show where it will stop."""


class _Line(NamedTuple):
    """A hypothesis's line through one point, and its log likelihood."""

    score: float
    devices_watts: float
    meter_watts: float
    slope: float
    error_watts: float


class _Fit(NamedTuple):
    """A regression under one noise level."""

    score: float
    level_watts: float
    slope: float
    error_watts: float
    change: float
    """The coefficient of the draw before the change; negative if the load has risen."""


class _Hypothesis:
    """Regresses the readings on the devices' draw and on their part before the change."""

    def __init__(self, candidate: int, change_seconds: float) -> None:
        """`candidate` indexes the timings. `change_seconds` is infinite if there was no change."""
        self.candidate = candidate
        self.change_seconds = change_seconds
        # The count, and the running sums of x, u, y and their products; see `add`.
        self._sums = [0.0] * 10
        self.line = _Line(0.0, 0.0, 0.0, SLOPE, 0.0)

    def add(
        self, meter_watts: float, devices_watts: float, known_seconds: float, first_watts: float
    ) -> None:
        """Refit with a reading. `known_seconds` is the history's length.

        A change is expected to be about as large as `first_watts`, the history's first sample.
        """
        lag, window = CANDIDATES[self.candidate]
        before_ratio = (lag + window - known_seconds - self.change_seconds) / (window or 1)
        # The regression explains y, the reading less the usual slope, by the devices' draw x and
        # by u, the part of the meter's window that lies before the change, in watts.
        x = devices_watts
        u = first_watts * min(1.0, max(0.0, before_ratio))
        y = meter_watts - SLOPE * x
        terms = (1, x, u, y, x * x, x * u, x * y, u * u, u * y, y * y)
        self._sums = [total + term for total, term in zip(self._sums, terms, strict=True)]
        mean_devices_watts, fit = self._best_fit()

        # Penalize a line on which the node draws hardly more than its devices.
        error = fit.error_watts
        inlet_watts = fit.level_watts + error + fit.slope * (first_watts - mean_devices_watts)
        shortfall = max(0.0, _INLET_RATIO - inlet_watts / first_watts) / _INLET_RATIO_ERROR
        score = fit.score + max(_INLET_SCORE_MIN, -(shortfall**2) / 2)
        if self.change_seconds < inf:
            score += _CHANGE_SCORE
            fading = max(0.0, 1 - known_seconds / (_GRID_WINDOWS * (lag + window)))
            error += _GRID_RATIO * fading * max(0.0, -fit.change * first_watts)
        self.line = _Line(score, mean_devices_watts, fit.level_watts, fit.slope, error)

    def _best_fit(self) -> tuple[float, _Fit]:
        """Return the devices' mean draw, and the ridge regression with the likeliest noise."""
        count, sum_x, sum_u, sum_y, xx, xu, xy, uu, uy, yy = self._sums
        mean_x = sum_x / count
        mean_u = sum_u / count
        mean_y = sum_y / count
        # Centre the sums of products on the means.
        xx -= count * mean_x * mean_x
        xu -= count * mean_x * mean_u
        xy -= count * mean_x * mean_y
        uu -= count * mean_u * mean_u
        uy -= count * mean_u * mean_y
        yy -= count * mean_y * mean_y
        mean_meter_watts = max(1.0, mean_y + SLOPE * mean_x)
        fits = []
        for ratio in _NOISE_RATIOS:
            noise_variance = (ratio * mean_meter_watts) ** 2
            # Solve the normal equations, with each coefficient's prior on the diagonal.
            xx_prior = xx + noise_variance / SLOPE_ERROR**2
            uu_prior = uu + noise_variance
            determinant = max(xx_prior * uu_prior - xu * xu, noise_variance**2)
            extra_slope = (uu_prior * xy - xu * uy) / determinant
            change = (xx_prior * uy - xu * xy) / determinant
            misfit = (yy - extra_slope * xy - change * uy) / noise_variance
            score = -(misfit + (count - 3) * log(noise_variance) + log(determinant)) / 2
            level_watts = mean_meter_watts - change * mean_u
            error_watts = mean_u * sqrt(noise_variance * xx_prior / determinant)
            fits.append(_Fit(score, level_watts, SLOPE + extra_slope, error_watts, change))
        return mean_x, max(fits)


class EarlierLoad:
    """The hypotheses about the load before one history that the readings still allow."""

    def __init__(self, history: DrawHistory) -> None:
        self._history = history
        self._start_seconds = history.start_seconds
        self._due_seconds = -inf
        self._hypotheses = [_Hypothesis(index, inf) for index in range(len(CANDIDATES))]
        self._hypotheses += [
            _Hypothesis(index, ratio * (lag + window))
            for index, (lag, window) in enumerate(CANDIDATES)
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
        known_seconds = at_seconds - self._start_seconds
        first_watts = max(1.0, self._history.first_watts)
        self._due_seconds = at_seconds + max(_SPACING_SECONDS, _SPACING_RATIO * known_seconds)
        means = candidate_means(self._history, at_seconds, None)
        for hypothesis in self._hypotheses:
            hypothesis.add(watts, means[hypothesis.candidate], known_seconds, first_watts)
        best = max(hypothesis.line.score for hypothesis in self._hypotheses)
        self._hypotheses = [
            hypothesis
            for hypothesis in self._hypotheses
            if hypothesis.line.score > best + _SCORE_MIN
        ]
        total = sum(exp(hypothesis.line.score - best) for hypothesis in self._hypotheses)
        self._changes = []
        for hypothesis in self._hypotheses:
            chance = exp(hypothesis.line.score - best) / total
            if hypothesis.change_seconds < inf and chance > 1e-3:
                self._changes.append((hypothesis.line, chance))

    def least_watts(self, devices_watts: float) -> tuple[float, float]:
        """Return lower bounds for the estimate and the high estimate; 0 if a change is unlikely."""
        risk = _RISK_MAX * (1 - sum(chance for _, chance in self._changes))
        return (
            self._quantile(devices_watts, -1, _LIKELY_CHANCE),
            self._quantile(devices_watts, 1, max(_RISK_MIN, risk)),
        )

    def _quantile(self, devices_watts: float, deviations: float, chance_above: float) -> float:
        """Return the draw that the lines reach with this chance; 0 if they are less likely."""
        draws = []
        for line, chance in self._changes:
            watts = line.meter_watts + line.slope * (devices_watts - line.devices_watts)
            draws.append((watts + deviations * line.error_watts, chance))
        for watts, chance in sorted(draws, reverse=True):
            chance_above -= chance
            if chance_above <= 0:
                return watts
        return 0.0

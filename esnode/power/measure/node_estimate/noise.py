"""Learns how noisy a meter is, from the changes between readings that the devices don't explain."""

from math import exp, log, sqrt

_RATIOS = tuple(0.004 * 1.3**step for step in range(17))
"""The candidates: standard deviations from 0.4% to 27% of the reading."""
_FIRST_RATIO = 0.12
_JUMP_CHANCE = 0.1
_JUMP_VARIANCE = 0.2**2
"""Some changes are jumps of other load, not noise."""
_MEMORY = 0.98
"""The weight that earlier changes keep at each new one."""
_CONFIDENCE = 0.8
"""The reported ratio is this quantile of the candidates' likelihood."""


class MeterNoise:
    """The relative standard deviation of a meter's readings."""

    def __init__(self) -> None:
        self._scores = [0.0] * len(_RATIOS)
        self.ratio = _FIRST_RATIO
        """Errs upwards while there are few readings."""

    def add(self, change_ratio: float, other_variance: float) -> None:
        """Record an unexplained change, and the variance that other errors contribute to it."""
        jump = _JUMP_CHANCE * _density(change_ratio, _JUMP_VARIANCE + other_variance) + 1e-12
        self._scores = [
            # The difference of two readings has twice the variance of one.
            _MEMORY * score + log(jump + _density(change_ratio, 2 * ratio**2 + other_variance))
            for score, ratio in zip(self._scores, _RATIOS, strict=True)
        ]
        best = max(self._scores)
        weights = [exp(score - best) for score in self._scores]
        remaining = _CONFIDENCE * sum(weights)
        for ratio, weight in zip(_RATIOS, weights, strict=True):
            self.ratio = ratio
            remaining -= weight
            if remaining <= 0:
                break


def _density(value: float, variance: float) -> float:
    """Return the density of a normal distribution around zero, up to a constant factor."""
    return exp(-(value**2) / (2 * variance)) / sqrt(variance)

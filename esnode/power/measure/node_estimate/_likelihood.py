"""How well a series of device draws explains a meter's readings, whatever the meter's noise."""

from collections.abc import Sequence
from math import exp, log, log1p

SLOPE = 1.2
SLOPE_ERROR = 0.08
"""Before any reading: between supply losses alone (1.06) and an air-cooled node (1.3)."""
_NOISE_RATIOS = (0.01, 0.02, 0.04, 0.08, 0.16)


def log_likelihood(meter_watts: Sequence[float], devices_watts: Sequence[float]) -> float:
    """Return the marginal likelihood of a straight line through the pairs, up to a constant."""
    total = x = y = xx = xy = yy = 0.0
    for meter, devices in zip(meter_watts, devices_watts, strict=True):
        weight = max(1.0, meter) ** -2
        rest = meter - SLOPE * devices
        total = total + weight
        x = x + weight * devices
        y = y + weight * rest
        xx = xx + weight * devices**2
        xy = xy + weight * devices * rest
        yy = yy + weight * rest**2
    xx = max(0.0, xx - x * x / total)
    xy = xy - x * y / total
    yy = yy - y * y / total
    scores = []
    for noise in _NOISE_RATIOS:
        prior = (noise / SLOPE_ERROR) ** 2
        misfit = (yy - xy**2 / (xx + prior)) / noise**2
        scores.append((1 - len(meter_watts)) * log(noise) - (misfit + log1p(xx / prior)) / 2)
    best = max(scores)
    return best + log(sum(exp(score - best) for score in scores))

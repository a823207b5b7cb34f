"""How well a series of device draws explains a meter's readings, whatever the meter's noise."""

from collections.abc import Sequence
from math import exp, log, log1p

SLOPE = 1.2
SLOPE_ERROR = 0.08
"""Before any reading: between supply losses alone (1.06) and an air-cooled node (1.3)."""
_NOISE_RATIOS = (0.01, 0.02, 0.04, 0.08, 0.16)


def log_likelihood(meter_watts: Sequence[float], devices_watts: Sequence[float]) -> float:
    """Return the log marginal likelihood of a straight line through the pairs, up to a constant.

    The slope has a normal prior around `SLOPE`. The noise is unknown, so the likelihood is summed
    over `_NOISE_RATIOS`.
    """
    # Weighted sums of x, the devices' draw, and y, the reading less the usual slope. Noise is
    # proportional to the reading, so the weight is its inverse square.
    total = x = y = xx = xy = yy = 0.0
    for meter, devices in zip(meter_watts, devices_watts, strict=True):
        weight = max(1.0, meter) ** -2
        residual = meter - SLOPE * devices
        total += weight
        x += weight * devices
        y += weight * residual
        xx += weight * devices**2
        xy += weight * devices * residual
        yy += weight * residual**2
    # Centre the sums on the means.
    xx = max(0.0, xx - x * x / total)
    xy -= x * y / total
    yy -= y * y / total
    scores = []
    for noise in _NOISE_RATIOS:
        prior = (noise / SLOPE_ERROR) ** 2
        misfit = (yy - xy**2 / (xx + prior)) / noise**2
        scores.append((1 - len(meter_watts)) * log(noise) - (misfit + log1p(xx / prior)) / 2)
    # Subtracting the best score keeps the exponentials from underflowing.
    best = max(scores)
    return best + log(sum(exp(score - best) for score in scores))

"""The bounds on a node's present draw that power control relies on."""

from typing import NamedTuple

from esnode.power.measure.node_estimate.fit import MeterFit

HIGH_DEVIATIONS = 2.0
LOW_DEVIATIONS = 3.0
"""How many standard deviations the bounds lie from the fit."""
_COVERED_RATIO = 0.02
"""The budget's margin covers this much of the estimate's error."""
_UNTESTED_RATIO = 0.08
"""A steady value may be one noisy sample of a slow meter."""
_FANS_SLOPE = 1.25
"""Inlet watts per device watt once the fans of an air-cooled node have followed."""


class Bounds(NamedTuple):
    """The node draws no less and no more than this, at the inlet."""

    low_watts: float
    high_watts: float


def control_bounds(
    fit: MeterFit,
    devices_watts: float,
    now: float,
    *,
    distinct_fit: MeterFit | None,
    first_watts: float,
    range_watts: tuple[float, float] | None,
) -> Bounds:
    """Widen the fit by everything that it does not know yet. It needs at least one reading.

    Args:
        distinct_fit: the fit without repeated values, while those may be one reading.
        first_watts: the first sample of the devices' history.
        range_watts: what the devices can draw, and so may have drawn before that sample.
    """
    assert fit.last is not None
    matched = fit.last.devices
    watts, error = fit.predict(devices_watts, now)
    uncertainty = fit.upward_error(devices_watts, now, HIGH_DEVIATIONS)
    if distinct_fit is not None:
        untested = distinct_fit.upward_error(devices_watts, now, HIGH_DEVIATIONS)
        uncertainty = max(uncertainty, min(untested, HIGH_DEVIATIONS * _UNTESTED_RATIO * watts))
    # After a rise of the load, the fans may still speed up beyond the fitted slope.
    fans_watts = max(0.0, _FANS_SLOPE - fit.slope) * max(0.0, devices_watts - matched.watts)
    high = watts + max(fans_watts, uncertainty - _COVERED_RATIO * watts)
    low = watts - LOW_DEVIATIONS * error
    if range_watts is not None:
        # Part of the last reading may describe a time before the history.
        lowest_watts, highest_watts = range_watts
        unknown = fit.slope * matched.unknown_ratio
        high += unknown * max(0.0, first_watts - lowest_watts)
        low -= unknown * max(0.0, highest_watts - first_watts)
    return Bounds(low, high)

"""The draw that a node reports: its meter's own reading, or the fit while that is outdated."""

from esnode.power.measure.node_estimate.fit import MeterFit
from esnode.power.measure.node_estimate.history import DrawHistory
from esnode.power.measure.node_estimate.present_value import (
    ANSWER_SECONDS,
    SKEW_SECONDS,
    PresentValue,
)
from esnode.power.measure.node_estimate.timing import MeterTiming


def shown_watts(
    meter_watts: float,
    devices_watts: float,
    now: float,
    *,
    fit: MeterFit,
    present: PresentValue,
    history: DrawHistory,
    timing: MeterTiming,
    tolerance_watts: float,
    is_only_reading: bool,
) -> float:
    """Return the meter's value if the devices are within the tolerance of when it appeared.

    While that value may still describe an earlier draw, it only raises an untimed fit.
    """
    last = fit.last
    assert last is not None
    fitted_watts, _ = fit.predict(devices_watts, now)
    since = timing.changed_seconds + SKEW_SECONDS
    if now <= since:
        return fitted_watts
    moved_watts = devices_watts - history.mean_watts(since, 0)
    if moved_watts < -tolerance_watts and is_only_reading and now - since > ANSWER_SECONDS:
        # The only value outlasts a fall, so it may describe an idle time before the history.
        return max(fitted_watts, meter_watts)
    if abs(moved_watts) > tolerance_watts:
        return fitted_watts
    if present.fits_flatter_slope(devices_watts, timing):
        return meter_watts
    # A known period shows whether the value was measured again, or is one noisy sample.
    measured_seconds = since + SKEW_SECONDS if timing.is_period_assumed else last.at_seconds
    is_current = present.distance_watts(devices_watts, history, timing) <= tolerance_watts
    if is_current and measured_seconds - timing.longest_seconds >= since:
        return meter_watts
    if timing.delay_seconds is None and last.devices.watts - devices_watts > tolerance_watts:
        return max(fitted_watts, meter_watts)
    return fitted_watts

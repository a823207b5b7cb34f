"""Chooses the speed curve for every command and decision."""

from esnode.jobs.placement.rules.curves import CURVES, MeasuredCurve, PowerCurve, replay_curve
from esnode.model.speed_curves import Points


def job_curve(
    load: str = "mixed", draw_ratio: float | None = None, site: Points = ()
) -> PowerCurve:
    """Return the curve of a job whose throughput was not measured.

    `draw_ratio` is its uncapped draw as a part of the maximum limit. The ``mixed`` curve is also
    that of `power capacity`; `site`, from `power_speed_curve`, replaces it.
    """
    if load != "mixed":
        return CURVES[load]
    assumed = replay_curve(draw_ratio)
    points = tuple((power * assumed.knee_ratio, speed) for power, speed in site)
    return MeasuredCurve(knee_ratio=assumed.knee_ratio, points=points) if site else assumed

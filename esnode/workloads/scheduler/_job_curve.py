"""Chooses the speed curve for every command and decision."""

from esnode.workloads.scheduler.curves import CURVES, PowerCurve, replay_curve


def job_curve(load: str = "mixed", draw_ratio: float | None = None) -> PowerCurve:
    """Return the curve of a job whose throughput was not measured.

    `draw_ratio` is its uncapped draw as a part of the maximum limit. The ``mixed`` curve is also
    that of `power capacity`.
    """
    return replay_curve(draw_ratio) if load == "mixed" else CURVES[load]

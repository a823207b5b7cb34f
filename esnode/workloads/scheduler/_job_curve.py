"""Chooses the speed curve for every command and decision."""

from typing import TYPE_CHECKING

from esnode.workloads.scheduler.curves import CURVES, PowerCurve, replay_curve

if TYPE_CHECKING:
    from collections.abc import Sequence

    from esnode.readings.gpu import GpuReading
    from esnode.workloads.job import Job


def job_curve(load: str = "mixed", draw_ratio: float | None = None) -> PowerCurve:
    """Return the curve of a job whose throughput was not measured.

    `draw_ratio` is its uncapped draw as a part of the maximum limit. The ``mixed`` curve is also
    that of `power capacity`.
    """
    return replay_curve(draw_ratio) if load == "mixed" else CURVES[load]


def running_curve(
    job: "Job | None", gpus: "Sequence[GpuReading]", draw_ratio: float | None
) -> PowerCurve:
    """Return `job_curve` for the work on these GPUs. An observed draw precedes a declared one."""
    spec, highest = job and job.spec, gpus[0].power_limit_max_watts if gpus else None
    if not draw_ratio and spec and spec.expected_watts and highest:
        draw_ratio = spec.expected_watts / highest
    return job_curve(spec.load if spec else "mixed", draw_ratio)

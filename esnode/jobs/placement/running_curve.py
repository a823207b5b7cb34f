"""Applies `job_curve` to running work."""

from collections.abc import Sequence

from esnode.jobs.model.job import Job
from esnode.jobs.placement.rules.curves import PowerCurve
from esnode.jobs.placement.rules.job_curve import job_curve
from esnode.model.readings.gpu import GpuReading
from esnode.model.speed_curves import Points


def running_curve(
    job: Job | None, gpus: Sequence[GpuReading], draw_ratio: float | None, site: Points = ()
) -> PowerCurve:
    """Return `job_curve` for the work on these GPUs. An observed draw precedes a declared one."""
    spec = job and job.spec
    highest = gpus[0].power_limit_max_watts if gpus else None
    if not draw_ratio and spec and spec.expected_watts and highest:
        draw_ratio = spec.expected_watts / highest
    return job_curve(spec.load if spec else "mixed", draw_ratio, site)

"""Estimates job speeds, to judge whether a migration away from a power shortage is worthwhile.

A speed is a multiple of one reference GPU at full power, so that different GPU models can be
compared. A `PowerCurve` maps a power limit, as a fraction of the GPU's highest limit, to the
fraction of full speed that the job reaches. A GPU model's *peak* is its speed without a cap:
measured for this job if possible, and otherwise taken from the model's rating.
"""

from collections.abc import Sequence

from esnode.jobs.cluster.queue.node_selection import NodeOption
from esnode.jobs.model.job import Job
from esnode.jobs.placement.rules.curves import PowerCurve
from esnode.jobs.placement.rules.gpu_speed import (
    ModelSpeed,
    measured_work,
    rated_work,
    unlisted_peak,
)
from esnode.jobs.placement.running_curve import running_curve
from esnode.model.readings.clock_causes import is_power_throttled
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.snapshot import Snapshot

SPEED = "speed"
"""The name of the scoring term."""


def speed_of(
    job: Job,
    snapshot: Snapshot | None,
    learned: PowerCurve | None = None,
    speeds: Sequence[ModelSpeed] = (),
) -> float | None:
    """Estimate speed at current power limits, bounded by the slowest GPU; None if unknown."""
    if snapshot is None or job.spec is None or not job.gpus:
        return None
    readings = {gpu.uuid: gpu.reading for gpu in snapshot.gpus}
    slowest: float | None = None
    for uuid in job.gpus:
        reading = readings.get(uuid)
        if reading is None:
            return None
        limit_watts = reading.power_limit_enforced_watts
        highest_watts = reading.power_limit_max_watts
        uncapped_speed = uncapped_speed_of(job, reading, speeds)
        if uncapped_speed is None or limit_watts is None or not highest_watts:
            return None
        curve = learned or running_curve(job, [reading], None)
        speed = uncapped_speed * curve.work_ratio(limit_watts / highest_watts)
        slowest = speed if slowest is None else min(slowest, speed)
    return None if slowest is None else slowest * len(job.gpus)


def uncapped_speed_of(job: Job, reading: GpuReading, speeds: Sequence[ModelSpeed]) -> float | None:
    """Return a job's peak on one GPU. A speed measured on that model overrides its rating."""
    model = reading.identity.name
    load = job.spec.load if job.spec else "mixed"
    return measured_work(speeds, model) or rated_work(model, unlisted_peak(reading), load)


def speed_ratio(reading: GpuReading, curve: PowerCurve) -> float | None:
    """Estimate a GPU's speed relative to its speed without a power cap; None if unknown."""
    limit = reading.power_limit_enforced_watts
    highest = reading.power_limit_max_watts
    if limit is None or not highest:
        return None
    is_unhindered = is_power_throttled(reading) is False
    return 1.0 if is_unhindered else min(1.0, curve.work_ratio(limit / highest))


def speed_there(option: NodeOption) -> float | None:
    """Return the estimated speed on a candidate node."""
    return next((row.raw for row in option.terms if row.term == SPEED), None)

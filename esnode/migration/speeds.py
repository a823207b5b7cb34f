"""How fast a job goes here with the watts that it has, and how fast it would go elsewhere.

Pure. Its own file because it is the measure by which a move for power pays: work a second, in units
of one reference GPU. It must not know who decides.
"""

from esnode.migration.node_selection import Option
from esnode.readings.snapshot import Snapshot
from esnode.workloads.job import Job
from esnode.workloads.scheduler.curves import CURVES, peak_work

SPEED = "speed"
"""The term of the score that tells it."""


def speed_of(job: Job, snapshot: Snapshot | None) -> float | None:
    """By the limits of its GPUs now; the slowest sets the pace. None where one is not known."""
    if snapshot is None or job.spec is None or not job.gpus:
        return None
    readings = {gpu.uuid: gpu.reading for gpu in snapshot.gpus}
    slowest: float | None = None
    for uuid in job.gpus:
        reading = readings.get(uuid)
        if reading is None:
            return None
        limit, highest = reading.power_limit_enforced_watts, reading.power_limit_max_watts
        peak = peak_work(reading.identity.name, job.spec.load)
        if peak is None or limit is None or not highest:
            return None
        speed = peak * CURVES[job.spec.load].work_ratio(limit / highest)
        slowest = speed if slowest is None else min(slowest, speed)
    return None if slowest is None else slowest * len(job.gpus)


def speed_there(option: Option) -> float | None:
    """What the other node's watts would give it."""
    return next((row.raw for row in option.terms if row.term == SPEED), None)

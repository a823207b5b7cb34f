"""Remembers each job's measured speed on each GPU model, so that later runs benefit. No I/O.

A *pace* is a workload's current measurement, in training steps or tokens. It includes *levels*: the
speed at each power limit at which the workload has run. The levels give a *curve* of speed against
limit. The highest level, if no GPU was capped in it, gives the job's *speed* on that model.
"""

import hashlib
from collections.abc import Sequence

import msgspec

from esnode.jobs.inventory.pace import STEPS, Level, Pace
from esnode.jobs.inventory.pace_levels import CHANGE_RATIO, LIMIT_TOLERANCE_RATIO
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.model.job import Job
from esnode.jobs.placement.level_curve import level_curve
from esnode.jobs.placement.rules.curves import MeasuredCurve, PowerCurve
from esnode.jobs.placement.rules.gpu_speed import ModelSpeed, rated_work, unlisted_peak
from esnode.model.readings.gpu import GpuReading

RUNS_MAX = 200


class MeasuredRun(msgspec.Struct, frozen=True, kw_only=True):
    """The latest measurements of one job on one GPU model. Field names are stored."""

    speed: ModelSpeed | None = None
    """None until the job has run uncapped."""
    curve: MeasuredCurve | None = None
    workload_id: str = ""
    """The run that `levels` belong to."""
    levels: tuple[Level, ...] = ()
    """The measurements behind the curve, including those from before an agent restart."""

    def measured_limits(self, workload_id: str) -> list[float]:
        """Return the limits at which this run's speed was compared with its uncapped speed."""
        if workload_id != self.workload_id or len(self.levels) < 2 or self.levels[-1].is_capped:
            return []
        return [level.limit_ratio for level in self.levels]


def run_key(job: Job) -> str:
    """Identify the runs of the same work, on any node."""
    spec = job.spec
    identity = (job.owner.uid, job.name, spec and (spec.command, spec.workdir, spec.gpu_count))
    return hashlib.sha256(ascii(identity).encode()).hexdigest()[:24]


class MeasuredRuns:
    """Remembers the most recent runs."""

    def __init__(self) -> None:
        self.records: dict[str, MeasuredRun] = {}
        """Oldest first."""

    def find(self, workload: Workload, gpus: Sequence[GpuReading]) -> MeasuredRun | None:
        """Return the record of this workload, or of an earlier run of the same job."""
        return self.records.get(_record_key(workload, gpus)) if self.records else None

    def speeds(self) -> list[ModelSpeed]:
        """Return the uncapped speeds of all esnode jobs, oldest first."""
        return [record.speed for record in self.records.values() if record.speed]

    def update(
        self, workload: Workload, pace: Pace, gpus: Sequence[GpuReading], assumed: PowerCurve
    ) -> None:
        """Record a pace that has levels."""
        key = _record_key(workload, gpus)
        record = self.records.pop(key, MeasuredRun())
        earlier = record.levels if record.workload_id == workload.id else ()
        levels = _merged(earlier, pace.levels)
        speed = _model_speed(workload.job, pace, gpus) if workload.job else None
        # A server's tokens depend on its requests, so only the optimizer measures its curve.
        curve = level_curve(levels, assumed) if pace.unit == STEPS else None
        self.records[key] = MeasuredRun(
            speed=speed or record.speed,
            curve=curve or record.curve,
            workload_id=workload.id,
            levels=levels,
        )
        while len(self.records) > RUNS_MAX:
            del self.records[next(iter(self.records))]


def _merged(earlier: Sequence[Level], present: tuple[Level, ...]) -> tuple[Level, ...]:
    """Add a run's earlier levels at other limits, unless its speed at a common limit changed."""
    still_valid = []
    for old in earlier:
        new = min(present, key=lambda level: abs(level.limit_ratio - old.limit_ratio))
        if abs(new.limit_ratio - old.limit_ratio) > LIMIT_TOLERANCE_RATIO:
            still_valid.append(old)
        elif len(present) == 1 and abs(new.per_second / old.per_second - 1) > CHANGE_RATIO:
            return present
    return tuple(sorted((*still_valid, *present)))


def _model_speed(job: Job, pace: Pace, gpus: Sequence[GpuReading]) -> ModelSpeed | None:
    top = pace.levels[-1]
    first = gpus[0]
    model = first.identity.name
    rated = job.spec and rated_work(model, unlisted_peak(first), job.spec.load)
    default_watts = first.power_limit_default_watts or first.power_limit_max_watts
    is_mixed = any(gpu.identity.name != model for gpu in gpus)
    if top.is_capped or is_mixed or not rated or not default_watts:
        return None
    return ModelSpeed(
        run_key=run_key(job),
        model=model,
        unit=pace.unit,
        per_second=top.per_second,
        watts=top.watts,
        draw_ratio=top.watts / len(gpus) / default_watts,
        rated_work=rated,
    )


def _record_key(workload: Workload, gpus: Sequence[GpuReading]) -> str:
    models = sorted({gpu.identity.name for gpu in gpus})
    if workload.job:
        return ascii((run_key(workload.job), *models))
    # The name of a service or a pod outlasts the program that it runs.
    first_pid = min((entry.process.pid for entry in workload.processes), default=0)
    return ascii((*workload.key, first_pid, *models))

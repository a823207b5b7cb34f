"""What this node has measured about its jobs' response to power limits.

A *curve* maps a GPU's power limit, as a fraction of its maximum, to the job's speed as a fraction
of its uncapped speed. A *level* is one measurement of the speed at one limit. The schedulers use
the curves to rank nodes, and the job list uses them to show how much a cap slows a job.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from cluster.base.structs import replace
from esnode.jobs.inventory.pace import Level
from esnode.jobs.inventory.workloads import Workload
from esnode.jobs.model.job import Job
from esnode.jobs.placement.machine import resource_request_of
from esnode.jobs.placement.measured_runs import MeasuredRuns, run_key
from esnode.jobs.placement.rules.curves import MeasuredCurve, PowerCurve
from esnode.jobs.placement.rules.gpu_speed import ModelSpeed
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.running_curve import running_curve
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.snapshot import Snapshot
from esnode.model.speed_curves import Points
from esnode.power.forecast.uncapped_draw import UncappedDraws

CURVES_MAX = 200
PEER_SPEEDS_MAX = 1000
_NEAR_RATIO = 0.03
"""A limit within this fraction of the maximum from a measured limit counts as measured."""
_Levels = dict[tuple[str, str], tuple[Level, ...]]


class OwnCurve(NamedTuple):
    """A curve that rests on measurements of a job."""

    curve: MeasuredCurve
    is_measured: bool
    """False if the present speed is partly assumed, or is that of an earlier run."""


class LearnedCurves:
    """What is known of each job's speed at a given power limit.

    The sources, best first: the steps counted for this run or an earlier one (`runs`), the power
    optimizer's measurement (`measured`), and an assumed curve that is fitted to the job's uncapped
    draw. Peers contribute their speeds on other GPU models.
    """

    def __init__(self, draws: UncappedDraws | None = None, site: Points = ()) -> None:
        self.site = site
        """The configured `power_speed_curve`."""
        self._gpus = list[GpuReading]()
        self._draws = draws or UncappedDraws()
        self.measured: dict[str, MeasuredCurve] = {}
        """By user, job name and command, so that later runs benefit. Oldest first."""
        self._draw_ratios: dict[str, float | None] = {}
        """Each running job's draw without a cap, as a fraction of the GPU's limit; None
        if unknown.
        """
        self._tuned_ids: dict[str, str] = {}
        """The job on which the optimizer measured each curve."""
        self.runs = MeasuredRuns()
        self._levels: _Levels = {}
        """The levels of each workload at the last update, to detect new ones."""
        self._running_curves: dict[str, MeasuredCurve] = {}
        """The curves from counted steps, by the ID of the running job."""
        self._peer_speeds: dict[tuple[str, str], ModelSpeed] = {}
        """The speeds that other nodes measured, by run key and GPU model."""

    def learn(self, job: Job, curve: MeasuredCurve) -> None:
        """Record a job's measured curve."""
        key = _key(job)
        others = [item for item in self.measured.items() if item[0] != key]
        self.measured = dict([*others, (key, curve)][-CURVES_MAX:])
        ids = self._tuned_ids | {key: job.id}
        self._tuned_ids = {
            stored_key: ids[stored_key] for stored_key in self.measured if stored_key in ids
        }

    def observe(self, snapshot: Snapshot, running: Iterable[Job]) -> None:
        """Track the uncapped draw of each job's GPUs."""
        self._draws.observe(snapshot)
        self._gpus = [gpu.reading for gpu in snapshot.gpus if gpu.reading]
        self._draw_ratios = {job.id: self._draws.mean_ratio(job.gpus) for job in running}

    def learn_paces(self, snapshot: Snapshot, workloads: Iterable[Workload]) -> None:
        """Record the speeds of the workloads that report steps or tokens."""
        recorded = self._levels
        self._levels = {}
        self._running_curves = {}
        for workload in workloads:
            pace = workload.pace
            if pace is None or not (gpus := workload.readings(snapshot)):
                continue
            self._levels[workload.key] = pace.levels
            if pace.levels and pace.levels != recorded.get(workload.key):
                ratio = self._draws.mean_ratio(workload.gpus)
                assumed = running_curve(workload.job, gpus, ratio, self.site)
                self.runs.update(workload, pace, gpus, assumed)
            if workload.job and (record := self.runs.find(workload, gpus)) and record.curve:
                self._running_curves[workload.id] = record.curve

    def learn_from_peer(self, speeds: Iterable[ModelSpeed]) -> None:
        """Remember what another node has measured."""
        known = self._peer_speeds | {(speed.run_key, speed.model): speed for speed in speeds}
        self._peer_speeds = dict(list(known.items())[-PEER_SPEEDS_MAX:])

    def speeds_of(self, job: Job) -> tuple[ModelSpeed, ...]:
        """Return the job's speed on each model. This node's measurement precedes a peer's."""
        if not (self._peer_speeds or self.runs.records):
            return ()
        key = run_key(job)
        known = (*self._peer_speeds.values(), *self.runs.speeds())
        speeds = [speed for speed in known if speed.run_key == key]
        by_model = {speed.model: speed for speed in speeds if speed.unit == speeds[-1].unit}
        return tuple(by_model.values())

    def own_curve_of(self, workload: Workload, gpus: Sequence[GpuReading]) -> OwnCurve | None:
        """Return the curve that `jobs`, `why` and `report` prefer to the assumed one."""
        record = self.runs.find(workload, gpus)
        if record and record.curve:
            return OwnCurve(record.curve, _covers(record.measured_limits(workload.id), gpus))
        if workload.job and (curve := self.measured_curve_of(workload.job)):
            is_same_run = self._tuned_ids.get(_key(workload.job)) == workload.id
            limits = [limit for limit, _ in curve.points] if is_same_run else []
            return OwnCurve(curve, _covers(limits, gpus))
        return None

    def measured_curve_of(self, job: Job) -> MeasuredCurve | None:
        """Return the curve of a job whose throughput was measured."""
        if curve := self._running_curves.get(job.id):
            return curve
        return self.measured.get(_key(job)) if self.measured else None

    def curve_of(self, job: Job) -> PowerCurve | None:
        """Return the best knowledge of a job, for ranking nodes; None if there is none."""
        if curve := self.measured_curve_of(job):
            return curve
        ratio = self._draw_ratios.get(job.id)
        if job.spec is None or (ratio is None and not self.site):
            return None
        return running_curve(job, self._gpus, ratio, self.site)

    def request_of(self, job: Job) -> ResourceRequest:
        """Build a job's scheduling request, with its learned curve."""
        return replace(
            resource_request_of(job), curve=self.curve_of(job), speeds=self.speeds_of(job)
        )


def _covers(limits: Sequence[float], gpus: Sequence[GpuReading]) -> bool:
    """Whether the GPUs' lowest limit is near one of these ascending limits, or above them all."""
    ratios = [
        gpu.power_limit_enforced_watts / gpu.power_limit_max_watts
        for gpu in gpus
        if gpu.power_limit_enforced_watts and gpu.power_limit_max_watts
    ]
    if not (limits and ratios):
        return False
    lowest = min(*ratios, limits[-1])
    return any(abs(lowest - limit) <= _NEAR_RATIO for limit in limits)


def _key(job: Job) -> str:
    identity = (job.owner.uid, job.name, job.spec and job.spec.command)
    return hashlib.sha256(ascii(identity).encode()).hexdigest()[:24]

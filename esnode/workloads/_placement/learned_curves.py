"""What this node has measured about its jobs' response to power limits."""

import hashlib
from collections.abc import Iterable

from cluster.base.structs import replace
from esnode.power.capacity.uncapped_draw import UncappedDraws
from esnode.readings._speed_curves import Points
from esnode.readings.gpu import GpuReading
from esnode.readings.snapshot import Snapshot
from esnode.workloads._model.job import Job
from esnode.workloads._placement.machine import resource_request_of
from esnode.workloads._placement.running_curve import running_curve
from esnode.workloads.scheduler.curves import MeasuredCurve, PowerCurve
from esnode.workloads.scheduler.request import ResourceRequest

CURVES_MAX = 200


class LearnedCurves:
    """Curves from the power optimizer, and the uncapped draw of running jobs."""

    def __init__(self, draws: UncappedDraws | None = None, site: Points = ()) -> None:
        self.site = site
        """The configured `power_speed_curve`."""
        self._gpus = list[GpuReading]()
        self._draws = draws or UncappedDraws()
        self.measured: dict[str, MeasuredCurve] = {}
        """By user, job name and command, so that later runs benefit. Oldest first."""
        self._draw_ratios: dict[str, float | None] = {}

    def learn(self, job: Job, curve: MeasuredCurve) -> None:
        """Record a job's measured curve."""
        key = _key(job)
        others = [item for item in self.measured.items() if item[0] != key]
        self.measured = dict([*others, (key, curve)][-CURVES_MAX:])

    def observe(self, snapshot: Snapshot, running: Iterable[Job]) -> None:
        """Track the uncapped draw of each job's first GPU."""
        self._draws.observe(snapshot)
        self._gpus = [gpu.reading for gpu in snapshot.gpus if gpu.reading]
        self._draw_ratios = {job.id: self._draws.ratio(job.gpus[0]) for job in running if job.gpus}

    def measured_curve_of(self, job: Job) -> MeasuredCurve | None:
        """Return the curve of a job whose throughput was measured."""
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
        return replace(resource_request_of(job), curve=self.curve_of(job))


def _key(job: Job) -> str:
    identity = (job.owner.uid, job.name, job.spec and job.spec.command)
    return hashlib.sha256(ascii(identity).encode()).hexdigest()[:24]

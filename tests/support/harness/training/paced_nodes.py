"""Simulates one training job on a virtual clock, while the agent's real code measures its speed."""

import random

from esnode.insights.accounting.meter import MeterContext, UsageMeter
from esnode.insights.aiops.analyzer import Analyzer
from esnode.insights.aiops.model import Observation
from esnode.insights.aiops.rates import CounterRates
from esnode.insights.aiops.sampling import sample_gpus
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queries.listing_wire import listed
from esnode.jobs.document import JobView
from esnode.jobs.hook.esnode_hook.step_clock import StepClock
from esnode.jobs.hook.step_reports import StepReport
from esnode.jobs.inventory.current import Inventory
from esnode.jobs.inventory.pace_tracker import PaceTracker
from esnode.jobs.model.job import Job
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.placement.learned_curves import LearnedCurves
from esnode.model.interpolation import interpolate
from esnode.model.job_states import Phase
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.power.forecast.uncapped_draw import UncappedDraws
from tests.support.builders.calls import decode_job_list, encode_job_list

SPEC = spec_of({"name": "train", "command": ["true"], "devices": {"gpu": 1}, "instrument": True})
JOB = Job(id="01mazwqqyes3apeks75bcsqqpr", epoch=1, phase=Phase.RUNNING, spec=SPEC, gpus=("GPU-1",))
TRUE_SPEEDS = ((200, 0.5), (400, 0.9), (500, 0.98), (700, 1.0))
DRAW_WATTS = 680


def gpu_at(limit, model="H100", reasons=None):
    capped = ("sw_power_cap",) if limit < DRAW_WATTS else ()
    return GpuReading(
        identity=GpuIdentity(uuid="GPU-1", index=0, name=model, vendor="nvidia"),
        utilization_ratio=1.0,
        power_average_watts=min(limit, DRAW_WATTS),
        power_limit_enforced_watts=limit,
        power_limit_min_watts=200,
        power_limit_max_watts=700,
        throttle_reasons=capped if reasons is None else reasons,
    )


class PacedNode:
    """A node whose job compiles for 60 s, has 3% noise, and evaluates for 20 steps
    after every 100.
    """

    def __init__(self, step_seconds=0.5):
        self.step_seconds = step_seconds
        self.now = 0
        self.draws = UncappedDraws()
        self.curves = LearnedCurves(self.draws)
        self.inventory = Inventory(lambda: (self.job,), lambda job: ())
        self.tracker = PaceTracker()
        self.usage = UsageMeter(draws=self.draws)
        self.analyzer = Analyzer()
        self._rng = random.Random(1)
        self.start(JOB)

    def start(self, job):
        self.job = job
        self.job_table = {job.id: job}
        self.clock = StepClock()
        self.clock.add(self.now)
        self._step_ends_at = self.now + 60

    def run(self, seconds, limit=700, *, is_hanging=False, **gpu):
        for _ in range(seconds):
            self.now += 1
            self._step_ends_at += is_hanging
            while self._step_ends_at <= self.now:
                self.clock.add(self._step_ends_at)
                work = self._rng.lognormvariate(0, 0.03) + 20 * (self.clock.totals.steps % 100 == 0)
                self._step_ends_at += work * self.step_seconds / interpolate(TRUE_SPEEDS, limit)
            self._observe(gpu_at(limit, **gpu))

    def _observe(self, reading):
        gpus = (GpuState(uuid="GPU-1", is_up=True, reading=reading),)
        snapshot = self.snapshot = Snapshot(taken_at_seconds=self.now, sequence=self.now, gpus=gpus)
        totals = self.clock.totals
        idle = self.now - self.clock.stepped_at_seconds
        report = StepReport(**totals._asdict(), idle_seconds=idle, last_step=100_000)
        reports = {self.workload.key: {1: report, 2: report}}
        self.curves.observe(snapshot, [self.job])
        self.inventory.set_paces(self.tracker.observe(snapshot, [self.workload], reports))
        workloads = [self.workload]
        self.curves.learn_paces(snapshot, workloads)
        context = MeterContext(self.now, own_curve_of=self.curves.own_curve_of)
        self.usage.observe(snapshot, workloads, context)
        if self.now % 5 == 0:
            samples = sample_gpus(snapshot, [self.job], str, CounterRates(), workloads)
            self.analyzer.observe(
                Observation(at_seconds=self.now, unix_seconds=self.now, gpus=samples)
            )

    @property
    def workload(self):
        return self.inventory.workloads(self.snapshot)[0]

    @property
    def row(self):
        """The job's row in `esnode jobs` on another node."""
        lister = JobLister(
            work=self,
            peers=None,
            clock=None,
            curves=self.curves,
            uncapped_ratio=self.draws.mean_ratio,
        )
        row = lister._with_usage(listed(JobView(job=self.job)))
        return decode_job_list(encode_job_list([row], 0))[0][0]

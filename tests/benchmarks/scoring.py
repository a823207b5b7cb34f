"""Scores the GPU limits of a simulated run by how much they slow all work, and each job."""

from collections import Counter
from typing import NamedTuple

from esnode.model.speed_curves import DEFAULT
from esnode.power.forecast.work_tally import WorkTally
from simulations.replay.demand_score import WARM_UP_SECONDS

UNUSED_WATTS_MAX, IDLE_WATTS = 77, 135
LONG_JOB_SECONDS = 60
"""A job that is cut off by the start or end of the measured period counts only if it
ran this long.
"""


class _Span(NamedTuple):
    first_seconds: float
    last_seconds: float


class JobTally(WorkTally):
    """Adds up the work that GPUs did, and also records when each job held its GPUs within the
    scored period.
    """

    def __init__(self):
        super().__init__(DEFAULT)
        self.spans = {}
        self.period = _Span(0.0, 0.0)

    @property
    def whole_job_speed_ratios(self):
        """The speed of each job, except short pieces of jobs at the start or end of the measured
        period.

        Such a piece could be slow although the whole job loses almost nothing.
        """
        start, end = self.period
        return {
            job: speed
            for job, speed in self.job_speed_ratios.items()
            for first, last in [self.spans[job]]
            if (start < first and last < end) or last - first >= min(LONG_JOB_SECONDS, end - start)
        }


def tally_work(trace, limits):
    tally = JobTally()
    gpus_of = {}
    for number, column in enumerate(trace.columns):
        gpus_of.setdefault(column.job, []).append(number)
    # GPUs that have been unused run a new job afterwards.
    unused_count = Counter()
    scored_seconds = []
    for at, wanted, limit in zip(trace.seconds, trace.rows, limits, strict=False):
        jobs = {}
        for name, gpus in gpus_of.items():
            is_unused = wanted[gpus[0]] <= UNUSED_WATTS_MAX
            unused_count[name] += is_unused
            job = f"{name} {unused_count[name]}"
            work = sum(max(0, wanted[gpu] - IDLE_WATTS) for gpu in gpus)
            if work:
                served = min(1, *(limit[gpu] / wanted[gpu] for gpu in gpus))
                jobs[job] = work, served
            if at >= WARM_UP_SECONDS and (work or not is_unused):
                tally.spans[job] = tally.spans.get(job, _Span(at, at))._replace(last_seconds=at)
        if at >= WARM_UP_SECONDS:
            tally.add(jobs)
            tally.end_step()
            scored_seconds.append(at)
    tally.period = _Span(scored_seconds[0], scored_seconds[-1])
    return tally


def scores(trace, limits):
    """Return the slowdown in percent: of all work, in the busiest period, and of the worst job."""
    tally = tally_work(trace, limits)
    worst_ratio = min(tally.whole_job_speed_ratios.values())
    ratios = tally.speed_ratio(DEFAULT), tally.busiest_speed_ratio, worst_ratio
    return [slowdown_percent(ratio) for ratio in ratios]


def slowdown_percent(speed_ratio):
    return max(0.0, 100 * (1 - speed_ratio))

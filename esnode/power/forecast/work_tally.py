"""Adds up the work of a prediction: in all, by job, and in the busiest period.

The capacity model replays recorded GPU demand step by step, and finds what part of each job's power
demand a budget would meet. A *speed curve* maps that part to the job's speed, where 1 is the
uncapped speed.
"""

from collections import defaultdict
from collections.abc import Mapping
from math import ceil, floor

from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import Points

BUSIEST_RATIO = 0.05
"""The part of the time, with the highest demand, that counts as the busiest period."""
_BINS = 500
"""The curves are nearly straight within so small a part of the demand."""


class _Bin:
    """The work of which about the same part is served."""

    def __init__(self, speed: float) -> None:
        self.speed = speed
        self.work = 0.0
        self.served_work = 0.0


class _JobWork:
    def __init__(self) -> None:
        self.work = 0.0
        self.done = 0.0


class WorkTally:
    """The work of all steps of one prediction.

    Work is in watts of demand above idle, and `served` is the part of a demand that is met. Work is
    collected in bins of that part, so that any speed curve can be applied afterwards.
    """

    def __init__(self, curve: Points) -> None:
        self._curve = curve
        self._bins: dict[int, _Bin] = {}
        self._jobs: defaultdict[str | int, _JobWork] = defaultdict(_JobWork)
        self._steps: list[tuple[float, float]] = []
        """The work demanded and done at each step."""
        self._done_on_own_curves = 0.0
        self._step_work = 0.0
        self._step_done = 0.0
        self.work = 0.0

    def add(self, jobs: Mapping[str | int, tuple[float, float]]) -> None:
        """Add each job's work, and the part that is served, to the present step."""
        for job, (work, served) in jobs.items():
            number = floor(_BINS * served)
            if number not in self._bins:
                self._bins[number] = _Bin(interpolate(self._curve, served))
            work_bin = self._bins[number]
            work_bin.work += work
            work_bin.served_work += work * served
            self._count(job, work, work * work_bin.speed)

    def add_at_speed(self, job: str | int, work: float, speed: float) -> None:
        """Add work of a job that has its own curve, and so the same speed on all others."""
        self._done_on_own_curves += work * speed
        self._count(job, work, work * speed)

    def _count(self, job: str | int, work: float, done: float) -> None:
        total = self._jobs[job]
        total.work += work
        total.done += done
        self._step_work += work
        self._step_done += done

    def end_step(self) -> None:
        """Close the present step."""
        self._steps.append((self._step_work, self._step_done))
        self.work += self._step_work
        self._step_work = self._step_done = 0.0

    def speed_ratio(self, curve: Points) -> float:
        """Return the speed of all work on a curve."""
        done = sum(
            work_bin.work * interpolate(curve, work_bin.served_work / work_bin.work)
            for work_bin in self._bins.values()
        )
        return (done + self._done_on_own_curves) / self.work

    @property
    def busiest_speed_ratio(self) -> float:
        """The speed of all work in the busiest period."""
        busiest = sorted(self._steps, reverse=True)[: ceil(BUSIEST_RATIO * len(self._steps))]
        return sum(done for _, done in busiest) / sum(work for work, _ in busiest)

    @property
    def job_speed_ratios(self) -> dict[str | int, float]:
        """The speed of each job."""
        return {job: total.done / total.work for job, total in self._jobs.items()}

    @property
    def worst_job_speed_ratio(self) -> float:
        """The speed of the slowest job."""
        return min(self.job_speed_ratios.values())

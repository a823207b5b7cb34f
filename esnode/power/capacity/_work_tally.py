"""Adds up the work of a prediction: in all, by job, and in the busiest period.

The capacity model replays recorded GPU demand step by step, and finds what part of each job's power
demand a budget would meet. A *speed curve* maps that part to the job's speed, where 1 is the
uncapped speed.
"""

from collections import defaultdict
from math import ceil

from esnode.readings._speed_curves import Points
from esnode.readings.interpolation import interpolate

BUSIEST_RATIO = 0.05
"""The part of the time, with the highest demand, that counts as the busiest period."""
_BINS = 500
"""The curves are nearly straight within so small a part of the demand."""


class WorkTally:
    """The work of all steps of one prediction.

    Work is in watts of demand above idle, and `served` is the part of a demand that is met. Work is
    collected in bins of that part, so that any speed curve can be applied afterwards.
    """

    def __init__(self, curve: Points) -> None:
        self._curve = curve
        self._speeds: dict[int, float] = {}
        self._work_by_bin: defaultdict[int, float] = defaultdict(float)
        self._served_by_bin: defaultdict[int, float] = defaultdict(float)
        self._work_by_job: defaultdict[str | int, float] = defaultdict(float)
        self._done_by_job: defaultdict[str | int, float] = defaultdict(float)
        self._steps: list[tuple[float, float]] = []
        """The work demanded and done at each step."""
        self._done_on_own_curves = 0.0
        self._step_work = 0.0
        self._step_done = 0.0
        self.work = 0.0

    def add(self, job: str | int, work: float, served: float) -> None:
        """Add work of a job to the present step."""
        bin_number = int(_BINS * served)
        self._work_by_bin[bin_number] += work
        self._served_by_bin[bin_number] += work * served
        if bin_number not in self._speeds:
            self._speeds[bin_number] = interpolate(self._curve, served)
        self._count(job, work, work * self._speeds[bin_number])

    def add_at_speed(self, job: str | int, work: float, speed: float) -> None:
        """Add work of a job that has its own curve, and so the same speed on all others."""
        self._done_on_own_curves += work * speed
        self._count(job, work, work * speed)

    def _count(self, job: str | int, work: float, done: float) -> None:
        self._work_by_job[job] += work
        self._done_by_job[job] += done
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
            work * interpolate(curve, self._served_by_bin[number] / work)
            for number, work in self._work_by_bin.items()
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
        return {job: self._done_by_job[job] / work for job, work in self._work_by_job.items()}

    @property
    def worst_job_speed_ratio(self) -> float:
        """The speed of the slowest job."""
        return min(self.job_speed_ratios.values())

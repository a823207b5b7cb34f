"""A closed-loop model of synchronous training: a slow GPU delays its job, and the others wait.

The same limits always give the same speeds. `docs/internals/simulation.md` gives the source of each
figure.
"""

import random
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

from esnode.model.interpolation import interpolate
from esnode.model.speed_curves import H100_CLOCK, Points
from simulations.replay.training.case import GPUS, Case, JobSpec

STEP_SECONDS = 0.1
STEPS = 3000
WARM_UP_STEPS = 600
HIGHEST_MEGAHERTZ = 1980
_WAIT_WATTS = 125
_CLOCK_NOISE_RATIO = 0.02
_CLOCK_STEP_MEGAHERTZ = 15
_BISECTIONS = 9


class Reading(NamedTuple):
    """A GPU's mean draw in a step, and its throttle flag and SM clock at the end."""

    watts: float
    is_throttled: bool = False
    megahertz: float = HIGHEST_MEGAHERTZ


_WAITING = Reading(_WAIT_WATTS)


def _speed(curve: Points, ratio: float) -> float:
    """Interpolate, and continue the curve's first segment below its first point."""
    (x0, y0), (x1, y1) = curve[:2]
    if ratio < x1:
        return max(1e-3, y0 + (y1 - y0) * (ratio - x0) / (x1 - x0))
    return max(1e-3, interpolate(curve, ratio)) if ratio < curve[-1][0] else 1.0


@lru_cache(maxsize=1 << 16)
def _computing(demand_watts: float, limit_watts: float, speed: float, curve: Points) -> Reading:
    """Return the state of a GPU that its group holds to this speed.

    Its waits are too short for the power limiter to see, so spare watts raise its clock.
    """

    def mean_watts(burst_watts: float) -> float:
        burst_speed = _speed(curve, burst_watts / demand_watts)
        return _WAIT_WATTS + (burst_watts - _WAIT_WATTS) * speed / burst_speed

    if mean_watts(demand_watts) <= limit_watts:
        return Reading(mean_watts(demand_watts))
    low = limit_watts
    high = demand_watts
    for _ in range(_BISECTIONS):
        middle = (low + high) / 2
        low, high = (middle, high) if mean_watts(middle) <= limit_watts else (low, middle)
    megahertz = HIGHEST_MEGAHERTZ * interpolate(H100_CLOCK, low / demand_watts)
    return Reading(limit_watts, is_throttled=True, megahertz=megahertz)


class Job:
    """Groups of GPUs compute in lockstep. An iteration ends with an exchange after the last."""

    def __init__(self, spec: JobSpec, case: Case) -> None:
        self.spec = spec
        self._curve = case.speed_curve
        self._rng = random.Random(f"{case.seed} {spec.name}")
        gpus = [GPUS * node + gpu for node in spec.nodes for gpu in range(GPUS)]
        work = dict(zip(spec.nodes, spec.node_work or [1.0] * len(spec.nodes), strict=True))
        self._work = {gpu: work[gpu // GPUS] for gpu in gpus}
        self._demand_watts = {gpu: spec.watts * case.draw_ratios[gpu] for gpu in gpus}
        size = spec.group_gpus
        self._groups = [gpus[at : at + size] for at in range(0, len(gpus), size)]
        self._iterations = 0
        self._finished_seconds = 0.0
        self._limits: list[float] = []
        self._paces: list[float] = []
        self._computing: dict[int, Reading] = {}
        self._begin_iteration()

    def _begin_iteration(self) -> None:
        spec = self.spec
        self._iterations += 1
        self._left_seconds = [
            spec.compute_seconds * self._rng.lognormvariate(0, spec.jitter) for _ in self._groups
        ]
        self._pause_seconds = spec.exchange_seconds
        if spec.checkpoint_every and self._iterations % spec.checkpoint_every == 0:
            self._pause_seconds += spec.checkpoint_seconds
        self._length_seconds = max(self._left_seconds) + self._pause_seconds

    @property
    def done_seconds(self) -> float:
        """Progress, in seconds at full speed."""
        left = max(self._left_seconds) + self._pause_seconds
        return self._finished_seconds + self._length_seconds - left

    def _set_limits(self, limits: Sequence[float]) -> None:
        self._limits = list(limits)
        self._paces = []
        curve = self._curve
        demand = self._demand_watts
        work = self._work
        for group in self._groups:
            pace = min(_speed(curve, limits[gpu] / demand[gpu]) / work[gpu] for gpu in group)
            pace = min(pace, self.spec.pace_elsewhere or pace)
            self._paces.append(pace)
            for gpu in group:
                self._computing[gpu] = _computing(demand[gpu], limits[gpu], pace * work[gpu], curve)

    def step(self, limits: Sequence[float], readings: list[Reading]) -> None:
        """Advance one step, and write the readings of the job's GPUs."""
        if limits != self._limits:
            self._set_limits(limits)
        seconds = STEP_SECONDS
        busy_seconds = [0.0] * len(self._groups)
        while seconds > 1e-9:
            needed = [
                left / pace for left, pace in zip(self._left_seconds, self._paces, strict=True)
            ]
            spent = min(seconds, max(needed))
            for at, needed_seconds in enumerate(needed):
                busy_seconds[at] += min(spent, needed_seconds)
                self._left_seconds[at] = max(0.0, needed_seconds - spent) * self._paces[at]
            paused = min(seconds - spent, self._pause_seconds)
            self._pause_seconds = self._pause_seconds - paused
            seconds = seconds - spent - paused
            if self._pause_seconds <= 0 and not any(self._left_seconds):
                self._finished_seconds += self._length_seconds
                self._begin_iteration()
        for group, left, busy in zip(self._groups, self._left_seconds, busy_seconds, strict=True):
            for gpu in group:
                computing = self._computing[gpu]
                watts = _WAIT_WATTS + (computing.watts - _WAIT_WATTS) * busy / STEP_SECONDS
                at_end = computing if left else _WAITING
                readings[gpu] = Reading(watts, at_end.is_throttled, at_end.megahertz)


class Plant:
    """One rack. A node without a job idles."""

    def __init__(self, case: Case, warm_up_steps: int = WARM_UP_STEPS) -> None:
        self.case = case
        self._warm_up_steps = warm_up_steps
        self.readings = [_WAITING] * len(case.draw_ratios)
        """Of the last step, node by node."""
        self.gpu_watts: list[float] = []
        """The draw of all GPUs, by step."""
        self._jobs = [Job(spec, case) for spec in case.jobs]
        self._warm_seconds = [0.0] * len(self._jobs)
        self._rng = random.Random(case.seed)

    def step(self, limits: Sequence[float]) -> None:
        """Advance one step under these limits."""
        if len(self.gpu_watts) == self._warm_up_steps:
            self._warm_seconds = [job.done_seconds for job in self._jobs]
        for job in self._jobs:
            job.step(limits, self.readings)
        self.gpu_watts.append(sum(reading.watts for reading in self.readings))

    def play(self, rows: Iterable[Sequence[float]]) -> Plant:
        """Advance one step for each row of limits."""
        for limits in rows:
            self.step(limits)
        return self

    def read_megahertz(self, gpu: int) -> int:
        """Return one noisy reading of a GPU's SM clock."""
        megahertz = self.readings[gpu].megahertz * self._rng.gauss(1, _CLOCK_NOISE_RATIO)
        steps = round(megahertz / _CLOCK_STEP_MEGAHERTZ)
        return min(HIGHEST_MEGAHERTZ, steps * _CLOCK_STEP_MEGAHERTZ)

    def progress_seconds(self) -> dict[str, float]:
        """Return each job's progress since the warm-up, in seconds at full speed."""
        return {
            job.spec.name: job.done_seconds - before
            for job, before in zip(self._jobs, self._warm_seconds, strict=True)
        }

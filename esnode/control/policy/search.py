"""Searches for the power limit with the least energy per unit of work, within a slowdown.

The search measures a baseline at the highest limit and steps down until the job is too slow or
less efficient. A limit qualifies only if its slowdown plus a noise margin is within the allowance;
close calls are measured again. A final baseline measurement confirms that the differences came
from the limit and not from the workload.

Terms:

- A *window* is one measurement period at one power limit.
- The *allowance* is the slowdown that the rule permits, as a fraction.
- The *baseline* is the set of windows at the highest limit, `top_watts`.
- A limit is *binding* if the GPU draws close to it.
"""

import math
from collections.abc import Generator, Iterable
from enum import StrEnum
from statistics import fmean

from cluster.base.structs import dataclass

BASELINE_WINDOWS = 4
STEP_WINDOWS = 2
"""The number of windows that a lower limit gets first. A close call doubles it."""
WINDOWS_MAX = 8
"""Most measurements of one limit."""
STANDARD_ERRORS = 1.65
"""One-sided 95% confidence."""
TOLERANCE_RATIO = 0.02
"""Runs of the same job differ by about this much."""
_SAVING_PER_SLOWDOWN_MIN = 0.25
"""A lower limit must save 1% of the energy for every 4% of time that it adds."""
BINDING_RATIO = 0.8
"""A limit is unlikely to explain a slowdown if the mean draw is below this fraction of it."""
DEMAND_DROP_RATIO = 0.15
"""A fall in demand by this fraction makes the search start again."""
DRAW_CHANGE_RATIO = 0.1
"""A window differs from the earlier ones if its draw changes by more than this fraction."""
CHANGED_WINDOWS = 3
"""This many differing windows in a row mean that the workload has changed."""
SETTLED_WINDOWS_MAX = 480
"""Four hours of default windows. A capped job can change without a visible sign."""


class Outdated(StrEnum):
    """Why a search must start again."""

    DEMAND = "demand fell"
    WORKLOAD = "the workload changed"
    AGE = "the measurements are old"


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """Means over one window at one limit. Power is per GPU."""

    work_per_second: float
    gpu_watts: float
    host_watts: float = 0.0
    requests_running: float | None = None
    utilization_ratio: float | None = None

    @property
    def speed(self) -> float:
        """Work per second and request: below saturation, a slow server only adds latency."""
        return self.work_per_second / (self.requests_running or 1.0)

    @property
    def demand(self) -> float:
        """A measure of offered load that a lower limit does not reduce."""
        return self.requests_running or self.utilization_ratio or 1.0

    @property
    def joules_per_unit(self) -> float:
        """GPU and host energy for one unit of work."""
        return (self.gpu_watts + self.host_watts) / self.work_per_second


class PowerSearch:
    """One search. Apply `limit_watts`, measure a window, call `observe`, and repeat.

    The steps are written as the generator `_run`: each `yield` names the limit to measure next, and
    receives that measurement.
    """

    def __init__(self, limits_watts: Iterable[int], max_slowdown_ratio: float) -> None:
        self._limits = sorted(limits_watts, reverse=True)
        self._allowance = max_slowdown_ratio
        self.top_watts = self._limits[0]
        self.windows: dict[int, list[Measurement]] = {}
        """The measurements of each limit, by watts."""
        self.is_settled = False
        self.outdated: Outdated | None = None
        self._steps = self._run()
        self.limit_watts = next(self._steps)

    def observe(self, measurement: Measurement) -> None:
        """Process a window at `limit_watts`. Once `outdated` is set, start a new search."""
        if self.outdated is None and self._has_demand_fallen(measurement):
            self.outdated = Outdated.DEMAND
        if self.outdated is None:
            try:
                self.limit_watts = self._steps.send(measurement)
            except StopIteration as end:
                self.outdated = end.value
        if self.outdated is not None:
            self.limit_watts = self.top_watts
            self.is_settled = False

    def slowdown_ratio(self, watts: int) -> float:
        """Return the added time at a measured limit."""
        return self._speed(self.top_watts) / self._speed(watts) - 1

    def joules_per_unit(self, watts: int) -> float:
        """Return the energy per unit of work at a measured limit."""
        return fmean(window.joules_per_unit for window in self.windows[watts])

    def draw_watts(self, watts: int) -> float:
        """Return the GPU's draw at a measured limit."""
        return fmean(window.gpu_watts for window in self.windows[watts])

    def _run(self) -> Generator[int, Measurement, Outdated]:
        best = self.top_watts
        yield from self._measure(best, BASELINE_WINDOWS)
        for watts in self._limits[1:]:
            yield from self._probe(watts)
            energy_ratio = self.joules_per_unit(watts) / self.joules_per_unit(best)
            excess_slowdown = self.slowdown_ratio(watts) - self._allowance
            added_time = max(0.0, self._speed(best) / self._speed(watts) - 1)
            is_worthwhile = 1 - energy_ratio > _SAVING_PER_SLOWDOWN_MIN * added_time
            if is_worthwhile and excess_slowdown + self._margin(watts) <= 0:
                best = watts
            is_binding = self.draw_watts(watts) >= BINDING_RATIO * watts
            # A limit wastes energy only by slowing the job; draw also rises as a GPU warms up.
            time_ratio = self._speed(best) / self._speed(watts)
            is_wasteful = min(energy_ratio, time_ratio) > 1 + TOLERANCE_RATIO + self._margin(watts)
            is_far_too_slow = excess_slowdown > max(self._allowance, TOLERANCE_RATIO)
            if is_far_too_slow or (is_binding and (excess_slowdown > 0 or is_wasteful)):
                break
        # Confirm the baseline: if it has changed, the differences may not be due to the limits.
        for _ in range(CHANGED_WINDOWS):
            measurement = yield self.top_watts
            if not self._differs(measurement, self.top_watts):
                return (yield from self._monitor(best))
        return Outdated.WORKLOAD

    def _probe(self, watts: int) -> Generator[int, Measurement]:
        """Measure a limit until it is clearly inside or outside the allowance."""
        yield from self._measure(watts, 1)
        # Give up after one window if the limit is too slow by twice the noise margin.
        if self.slowdown_ratio(watts) - 2 * self._margin(watts) > self._allowance:
            return
        count = STEP_WINDOWS
        while count <= WINDOWS_MAX:
            yield from self._measure(watts, count)
            yield from self._measure(self.top_watts, count)
            if abs(self.slowdown_ratio(watts) - self._allowance) >= self._margin(watts):
                return
            count *= 2

    def _measure(self, watts: int, total: int) -> Generator[int, Measurement]:
        """Measure a limit until it has `total` windows, counting earlier ones."""
        while len(self.windows.get(watts, ())) < total:
            measurement = yield watts
            self.windows.setdefault(watts, []).append(measurement)

    def _monitor(self, watts: int) -> Generator[int, Measurement, Outdated]:
        """Stay at the chosen limit until the workload changes or the measurements are old."""
        self.is_settled = True
        changed = 0
        for _ in range(SETTLED_WINDOWS_MAX):
            measurement = yield watts
            changed = changed + 1 if self._differs(measurement, watts) else 0
            if changed == CHANGED_WINDOWS:
                return Outdated.WORKLOAD
        return Outdated.AGE

    def _has_demand_fallen(self, measurement: Measurement) -> bool:
        demands = [window.demand for window in self.windows.get(self.top_watts, ())]
        return bool(demands) and measurement.demand < (1 - DEMAND_DROP_RATIO) * min(demands)

    def _differs(self, measurement: Measurement, watts: int) -> bool:
        """Whether a window's speed or draw is unlike that of the earlier windows at `watts`."""
        speed_change = abs(measurement.speed / self._speed(watts) - 1)
        draw_change = abs(measurement.gpu_watts / self.draw_watts(watts) - 1)
        tolerance = max(TOLERANCE_RATIO, 3 * self._noise_ratio())
        return speed_change > tolerance or draw_change > DRAW_CHANGE_RATIO

    def _speed(self, watts: int) -> float:
        return fmean(window.speed for window in self.windows[watts])

    def _noise_ratio(self) -> float:
        """Return the relative standard deviation of a window's speed, pooled over all limits."""
        squares = [
            (window.speed / self._speed(watts) - 1) ** 2
            for watts, windows in self.windows.items()
            for window in windows
        ]
        # Each limit's mean uses up one degree of freedom.
        return math.sqrt(sum(squares) / (len(squares) - len(self.windows)))

    def _margin(self, watts: int) -> float:
        """Return how much of the slowdown at a limit may be noise."""
        # The standard error of the difference between two means.
        weight = 1 / len(self.windows[watts]) + 1 / len(self.windows[self.top_watts])
        return STANDARD_ERRORS * self._noise_ratio() * math.sqrt(weight)

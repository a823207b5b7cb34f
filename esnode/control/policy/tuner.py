"""Runs the power search for one workload on a stream of samples."""

from esnode.control.policy.model import OptimizePower
from esnode.control.policy.search import Measurement, PowerSearch
from esnode.control.policy.throughput import Sample, measure
from esnode.control.policy.wall_clock import WallClockCheck
from esnode.jobs.placement.rules.curves import MeasuredCurve
from esnode.power.plan.split import DEADBAND_RATIO

STEP_RATIO = 0.05
"""The step between limits, as a fraction of the GPU's maximum. Above the arbiter's deadband."""
SETTLE_SECONDS = 2.0
"""The reported draw lags behind a new limit."""
STALL_WINDOWS = 5
"""The search is discarded after this many windows without progress at the requested limit."""
STALL_SECONDS_MIN = 30.0


class Tuner:
    """Cuts samples into windows in which the requested limit was the one in effect."""

    def __init__(self, action: OptimizePower) -> None:
        self.action = action
        self.search: PowerSearch | None = None
        self.reason = "warming up"
        """Why no search is running."""
        self.latest: Measurement | None = None
        self.saved_joules: float | None = None
        """Per GPU with its share of the host, against the baseline, net of probing."""
        self._previous: Sample | None = None
        self._top: Sample | None = None
        """The sample from before the search, which shows the limit that applies without it."""
        self._window: list[Sample] = []
        self._steady_since: float | None = None
        """Since when the requested limit has been in effect."""
        self._usable_at: float | None = None
        """When the job last made progress under the requested limit."""
        self._wall_clock = WallClockCheck()
        self._too_slow_watts = 0
        """The highest limit that exceeded the allowance by the wall clock."""

    @property
    def limit_watts(self) -> int | None:
        """The limit to apply to each of the workload's GPUs; None for no limit."""
        search = self.search
        if search is None or search.limit_watts == search.top_watts:
            return None
        return search.limit_watts

    def reset(self, reason: str) -> None:
        """Release the limit and discard the search."""
        self.search = None
        self.reason = reason
        self._window = []
        self._steady_since = None
        self._usable_at = None
        self._wall_clock = WallClockCheck()
        self._too_slow_watts = 0

    def observe(self, sample: Sample) -> None:
        """Process the latest sample; repeats of one scrape are ignored."""
        previous = self._previous
        now = sample.at_seconds
        self._previous = sample
        if previous is None or now <= previous.at_seconds:
            return
        if sample.work_total < previous.work_total:
            self.reset("the progress counter was reset")
            return
        has_progress = sample.work_total > previous.work_total
        is_in_effect = self._is_in_effect(sample)
        if self._is_too_slow(sample, is_in_effect=is_in_effect):
            return

        # `_usable_at` is when the job last worked under the tuner's limit. Reset if that is long
        # ago.
        if self._usable_at is None or ((has_progress or sample.is_training) and is_in_effect):
            self._usable_at = now
        stall_seconds = max(STALL_SECONDS_MIN, STALL_WINDOWS * self.action.window_seconds)

        # Measure only after the limit has been in effect for `SETTLE_SECONDS` without a break.
        if now - self._usable_at > stall_seconds:
            self.reset("no progress" if is_in_effect else "another power limit is in effect")
        elif not is_in_effect:
            self._window = []
            self._steady_since = None
        elif self._steady_since is None:
            self._steady_since = now
        elif now - self._steady_since >= SETTLE_SECONDS and (has_progress or self._window):
            self._window.append(sample)  # a window starts and ends when the counter advances
            if has_progress and (result := measure(self._window, self.action.window_seconds)):
                self._end_window(result, sample)

    def curve(self) -> MeasuredCurve | None:
        """Return the curve of a settled search, unless another limit capped its baseline."""
        search = self.search
        top = self._top
        if search is None or top is None or not search.is_settled:
            return None
        if self._too_slow_watts:  # the windows have missed part of the slowdown
            return None
        if top.is_throttled and top.limit_watts < (1 - STEP_RATIO) * top.maximum_watts:
            return None
        points = []
        speed = 1.0
        for watts in sorted(search.windows, reverse=True):
            speed = min(speed, 1 / (1 + search.slowdown_ratio(watts)))
            points.append((watts / top.maximum_watts, speed))
        draw_ratio = search.draw_watts(search.top_watts) / top.maximum_watts
        return MeasuredCurve(knee_ratio=draw_ratio, points=tuple(reversed(points)))

    def _is_too_slow(self, sample: Sample, *, is_in_effect: bool) -> bool:
        """Whether the present limit exceeds the allowance by the wall clock.

        If it does, this also starts a new search among the higher limits.
        """
        search = self.search
        self._wall_clock.observe(search.limit_watts if search and is_in_effect else None, sample)
        if search is None or self.limit_watts is None:
            return False
        slowdown_ratio = self._wall_clock.slowdown_ratio_min(search.limit_watts, search.top_watts)
        if slowdown_ratio <= self.action.max_slowdown_ratio:
            return False
        self._too_slow_watts = search.limit_watts
        assert self._top is not None
        self.search = PowerSearch(self._limits(self._top), self.action.max_slowdown_ratio)
        self._window = []
        self._steady_since = None
        return True

    def _is_in_effect(self, sample: Sample) -> bool:
        """Whether the requested limit applies, or one that makes no difference to the job."""
        if self.search is None or self._top is None:
            return True
        excess = sample.limit_watts - self.search.limit_watts
        if abs(excess) <= DEADBAND_RATIO * sample.maximum_watts:
            return True
        # A lower limit from elsewhere is harmless while it does not throttle the GPU.
        if excess < 0:
            return not sample.is_throttled
        # A higher limit is harmless while the baseline is measured, if that was not throttled.
        return self.limit_watts is None and not self._top.is_throttled

    def _end_window(self, measurement: Measurement, sample: Sample) -> None:
        """Pass a finished window to the search, add its saving, and start the next window."""
        work = sample.work_total - self._window[0].work_total
        seconds = work / measurement.work_per_second  # without the pauses of a timed job
        self.latest = measurement
        self._window = [sample]
        search = self.search
        if search is None:  # the first window only shows which limit applies without the tuner
            self._top = sample
            self.search = PowerSearch(self._limits(sample), self.action.max_slowdown_ratio)
            return
        measured_watts = search.limit_watts
        search.observe(measurement)
        if search.outdated is not None:
            self.reset(f"{search.outdated}; measuring again")
            return
        if measured_watts != search.top_watts:
            # From the probe's ratio, so that a change of the workload does not count as a saving.
            baseline_joules = search.joules_per_unit(search.top_watts)
            ratio = baseline_joules / search.joules_per_unit(measured_watts)
            joules = (measurement.gpu_watts + measurement.host_watts) * seconds
            self.saved_joules = (self.saved_joules or 0.0) + (ratio - 1) * joules
        if search.limit_watts != measured_watts:
            self._window = []
            self._steady_since = None

    def _limits(self, sample: Sample) -> list[int]:
        """Return the limits to try, from the sample's limit down to the lowest that is allowed."""
        step = max(1, round(STEP_RATIO * sample.maximum_watts))
        floor = max(self.action.floor_watts, sample.minimum_watts, step, self._too_slow_watts + 1)
        return list(range(sample.limit_watts, floor - 1, -step)) or [sample.limit_watts]

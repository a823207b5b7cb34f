"""Measures one workload's speed, and relates it to the power of its GPUs. No I/O.

The input is a series of `StepReport`s: running totals of training steps or tokens. They are *timed*
if the training hook, which runs inside the job, measured each step. They are *sampled* if the agent
scrapes a counter. A *pause* is an unusually long gap between steps, as for a checkpoint, and the
*steady* totals leave pauses out. A *stall* is a gap too long to be a pause.

The output is a `Pace`. It holds the current rate, and the *levels*: the speed at each power limit
at which the workload has run.
"""

from collections import deque
from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple

from esnode.jobs.hook.step_reports import StepReport
from esnode.jobs.inventory.capping import is_power_capped
from esnode.jobs.inventory.pace import STEPS, Level, Pace, Training
from esnode.jobs.inventory.pace_levels import LIMIT_TOLERANCE_RATIO, LevelTable
from esnode.model.readings.clock_causes import clock_cause
from esnode.model.readings.gpu import GpuReading
from esnode.model.totals import sum_if_complete
from esnode.power.forecast.uncapped_draw import BUSY_RATIO

WINDOW_SECONDS = 5.0
TIMED_MARKS_MIN = 3
SAMPLED_MARKS_MIN = 31
"""The end of a sampled step is uncertain by one scrape. This bounds the error to about 3%."""
STALL_SECONDS_MIN = 120.0
_STALL_PAUSES = 2
"""A stall lasts this many times as long as the longest pause or step so far."""
_OVERDUE_SECONDS_MIN = 10.0
_MARKS_MAX = 1000
_PER_SECOND_MIN = 1e-6


class _ProgressSample(NamedTuple):
    """A snapshot at which the steady count had advanced."""

    steps: float
    seconds: float
    watts: float | None
    """None during a pause."""
    limit_ratio: float
    is_capped: bool


class PaceMeter:
    """Turns step reports and GPU readings into a `Pace`.

    Each snapshot with progress becomes a *mark* (`_ProgressSample`). The latest marks (`_recent`)
    give the current rate.

    Marks at an unchanged power limit also fill `_window`, and each full window adds one
    measurement to the table of speeds by limit.
    """

    def __init__(self, unit: str, *, is_timed: bool) -> None:
        self.unit = unit
        self.is_timed = is_timed
        self._report = StepReport()
        self._stepped_at_seconds: float | None = None
        self._recent: deque[_ProgressSample] = deque(maxlen=_MARKS_MAX)
        self._window: deque[_ProgressSample] = deque(maxlen=_MARKS_MAX)
        self._window_limit_ratio: float | None = None
        self._table = LevelTable()

    def observe(
        self,
        report: StepReport,
        gpus: Sequence[GpuReading],
        now_seconds: float,
        *,
        is_shared: bool = False,
        is_paced_elsewhere: bool = False,
    ) -> Pace:
        """Process a snapshot. `gpus` is empty unless all the workload's GPUs were read.

        The speed says nothing about the power limit if another workload shares a GPU, or if
        other nodes or a server's clients set the pace.
        """
        if self._stepped_at_seconds is None or report.steps > self._report.steps:
            self._stepped_at_seconds = now_seconds - report.idle_seconds
        has_advanced = report.steady_steps > self._report.steady_steps
        self._report = report
        is_paused = report.idle_seconds > report.pause_from_seconds
        limit_ratio = None if is_shared or is_paced_elsewhere else _limit_ratio(gpus)
        is_same_limit = self._keep_or_restart_window(limit_ratio)
        if has_advanced:
            watts = sum_if_complete(gpu.power_watts for gpu in gpus)
            mark = _ProgressSample(
                steps=report.steady_steps,
                seconds=report.steady_seconds,
                watts=None if is_paused or is_shared else watts,
                limit_ratio=limit_ratio or 0.0,
                is_capped=any(map(is_power_capped, gpus)),
            )
            self._add_recent(mark)
            if is_same_limit:
                self._add_to_window(mark)
        # By the agent's clock, because a process that hangs may also stop reporting.
        idle_seconds = now_seconds - self._stepped_at_seconds
        return Pace(
            unit=self.unit,
            total=report.steps,
            steady_total=report.steady_steps,
            steady_seconds=report.steady_seconds,
            is_timed=self.is_timed,
            is_paused=is_paused,
            longest_pause_seconds=report.longest_pause_seconds,
            levels=self._table.levels,
            training=self._training(gpus, idle_seconds) if self.unit == STEPS else None,
        )

    def _keep_or_restart_window(self, limit_ratio: float | None) -> bool:
        """Return whether the window's limit still applies; otherwise start a new window."""
        before = self._window_limit_ratio
        if limit_ratio and before and abs(limit_ratio - before) <= 2 * LIMIT_TOLERANCE_RATIO:
            return True
        self._window_limit_ratio = limit_ratio
        self._window.clear()
        return False

    def _is_long_enough(self, marks: Sequence[_ProgressSample], first: int = 0) -> bool:
        count_min = TIMED_MARKS_MIN if self.is_timed else SAMPLED_MARKS_MIN
        if len(marks) - first < count_min:
            return False
        return marks[-1].seconds - marks[first].seconds >= WINDOW_SECONDS

    def _add_recent(self, mark: _ProgressSample) -> None:
        self._recent.append(mark)
        while self._is_long_enough(self._recent, first=1):
            self._recent.popleft()

    def _add_to_window(self, mark: _ProgressSample) -> None:
        marks = self._window
        marks.append(mark)
        if not self._is_long_enough(marks):
            return
        if watts := _watts(marks):
            limit_ratio = fmean(mark.limit_ratio for mark in marks)
            is_capped = any(mark.is_capped for mark in marks)
            self._table.add(Level(limit_ratio, _per_second(marks), watts, is_capped))
        marks.clear()
        marks.append(mark)

    def _training(self, gpus: Sequence[GpuReading], idle_seconds: float) -> Training:
        """Describe the training's progress. `idle_seconds` is the time since its last step.

        The result has no speed once the last step is reached, or while too little has been
        measured. A stalled training has a speed of 0.
        """
        report = self._report
        training = Training(
            step=int(report.steps) if report.step is None else report.step,
            last_step=report.last_step or None,
            is_busy=any((gpu.utilization_ratio or 0.0) >= BUSY_RATIO for gpu in gpus),
        )
        if training.last_step and training.step >= training.last_step:
            return training

        # The training has stalled if it has been idle for much longer than any pause so far.
        longest_seconds = max(report.longest_pause_seconds, report.pause_from_seconds)
        if idle_seconds > max(STALL_SECONDS_MIN, _STALL_PAUSES * longest_seconds):
            return training._replace(steps_per_second=0.0, stalled_seconds=round(idle_seconds))
        if not self._is_long_enough(self._recent):
            return training
        if idle_seconds > max(_OVERDUE_SECONDS_MIN, report.pause_from_seconds):
            training = training._replace(last_step_age_seconds=round(idle_seconds))
        per_second = _per_second(self._recent)
        watts = _watts(self._recent)
        if training.last_step:
            seconds = (training.last_step - training.step) / per_second
            # Assume that pauses will take the same share of the time as they have so far.
            seconds *= 1 + report.pause_seconds / report.steady_seconds
            training = training._replace(remaining_seconds=round(seconds))
        return training._replace(
            steps_per_second=round(per_second, 6),
            joules_per_step=round(watts / per_second, 6) if watts else None,
        )


def _limit_ratio(gpus: Sequence[GpuReading]) -> float | None:
    """Return the lowest power limit, as a fraction of the maximum.

    Returns None if a limit is unknown, or if something other than power, such as heat, slows a GPU.
    """
    ratios = []
    for gpu in gpus:
        limit = gpu.power_limit_enforced_watts
        if not (limit and gpu.power_limit_max_watts) or clock_cause(gpu) not in (None, "power"):
            return None
        ratios.append(limit / gpu.power_limit_max_watts)
    return min(ratios, default=None)


def _per_second(marks: Sequence[_ProgressSample]) -> float:
    seconds = marks[-1].seconds - marks[0].seconds
    return max(_PER_SECOND_MIN, (marks[-1].steps - marks[0].steps) / seconds)


def _watts(marks: Sequence[_ProgressSample]) -> float | None:
    draws = [mark.watts for mark in marks if mark.watts is not None]
    return fmean(draws) if draws else None

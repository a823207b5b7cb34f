"""Reduces a workload's processes, or its scraped counter, to one series of reports. No I/O.

A `StepReport` holds running totals of training steps and their durations. The *training hook*,
which esnode loads into a job's Python processes, sends one report for each process (`HookSource`).
For a job without the hook, the agent times the increases of a Prometheus counter (`CounterSource`).
"""

from collections.abc import Mapping

from msgspec.structs import replace

from esnode.jobs.hook.esnode_hook.step_clock import StepClock
from esnode.jobs.hook.step_reports import StepReport

_SUMS = ("steps", "steady_steps", "steady_seconds", "pause_seconds")
_TAKEOVER_SECONDS = 10.0
"""How far the followed process may fall behind the most recent one before it is replaced."""
_COUNTER_PAUSE_RATIO = 2.5
"""A gap of this many usual intervals is a pause.

The ratio exceeds 2, because a step that just misses a scrape doubles the interval.
"""


class HookSource:
    """Follows one process at a time, because all ranks of a distributed job report the
    same steps.
    """

    def __init__(self) -> None:
        self._pid: int | None = None
        self._counted: dict[int, StepReport] = {}
        """The previous report of each process, from which the increases are computed."""
        self._sums = dict.fromkeys(_SUMS, 0.0)

    def merge(self, reports: Mapping[int, StepReport]) -> StepReport:
        """Return the report of the followed process, with sums that never fall."""
        pid = min(reports, key=lambda pid: reports[pid].idle_seconds)
        if self._pid is not None and self._pid in reports:
            followed = reports[self._pid]
            lag_seconds = followed.idle_seconds - reports[pid].idle_seconds
            if lag_seconds <= _TAKEOVER_SECONDS + followed.pause_from_seconds:
                pid = self._pid
        self._pid = pid
        report = reports[pid]
        counted = self._counted.get(pid, StepReport())
        if report.steps != counted.steps:
            for name in _SUMS:
                self._sums[name] += max(0.0, getattr(report, name) - getattr(counted, name))
            self._counted = dict(reports)
        return replace(report, **self._sums)


class CounterSource:
    """Times a counter at the workload's metrics URL."""

    def __init__(self) -> None:
        self._clock = StepClock(_COUNTER_PAUSE_RATIO)
        self._total: float | None = None

    def sample(self, total: float, at_seconds: float) -> StepReport | None:
        """Process a scrape. Returns None until the counter has advanced."""
        if self._total is not None and total > self._total:
            self._clock.add(at_seconds, total - self._total)
        self._total = total
        if self._clock.stepped_at_seconds is None:
            return None
        idle_seconds = at_seconds - self._clock.stepped_at_seconds
        totals = self._clock.totals._asdict()
        return StepReport(**totals, idle_seconds=idle_seconds, step=int(total))

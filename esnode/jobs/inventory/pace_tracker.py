"""Keeps a `PaceMeter` for each workload that reports steps or tokens. No I/O.

A workload's *pace* is its measured speed. Steps come from the training hook, which runs inside the
job's processes, or from a counter on the job's metrics endpoint. Tokens come from an inference
server's metrics.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from esnode.jobs.hook.step_reports import StepReport
from esnode.jobs.inventory.pace import STEPS, TOKENS, Pace
from esnode.jobs.inventory.pace_meter import PaceMeter
from esnode.jobs.inventory.pace_sources import CounterSource, HookSource
from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.app import AppReading
from esnode.model.readings.snapshot import Snapshot

_COUNTER_MAX = 1e15


def work_total(app: AppReading | None) -> float | None:
    """Return the progress counter, else generated tokens, else prompt tokens."""
    if app is None:
        return None
    if app.progress_total is not None:
        return app.progress_total
    generated = sum(count.tokens_total for count in app.tokens if count.kind != "prompt")
    if generated:
        return generated
    return sum(count.tokens_total for count in app.tokens) if app.tokens else None


def scraped_at_seconds(app: AppReading, snapshot: Snapshot) -> float | None:
    """Return the time of an endpoint's reading."""
    times = {source.target: source.last_success_at_seconds for source in snapshot.sources}
    return times.get(app.endpoint)


class PaceTracker:
    """Measures a workload from its start, and again whenever it gets other GPUs."""

    def __init__(self) -> None:
        self._runs: dict[object, _Run] = {}

    def observe(
        self,
        snapshot: Snapshot,
        workloads: Sequence[Workload],
        reports: Mapping[tuple[str, str], Mapping[int, StepReport]],
    ) -> dict[tuple[str, str], Pace]:
        """Return the paces by `Workload.key`. `reports` are by that key and by pid."""
        holders = Counter(uuid for workload in workloads for uuid in workload.gpus)
        earlier = self._runs
        self._runs = {}
        paces = {}
        for workload in workloads:
            key = (workload.key, frozenset(workload.gpus), workload.job and workload.job.attempt)
            run = self._runs[key] = earlier.get(key) or _Run()
            is_shared = any(holders[uuid] > 1 for uuid in workload.gpus)
            if pace := run.observe(snapshot, workload, reports.get(workload.key, {}), is_shared):
                paces[workload.key] = pace
        return paces


class _Run:
    """The sources and the meter of one workload on one set of GPUs."""

    def __init__(self) -> None:
        self._hook = HookSource()
        self._counter = CounterSource()
        self._meter: PaceMeter | None = None

    def observe(
        self,
        snapshot: Snapshot,
        workload: Workload,
        reports: Mapping[int, StepReport],
        is_shared: bool,
    ) -> Pace | None:
        """Update the workload's speed and return it; None if the workload reports no progress.

        The training hook's `reports` take precedence over a counter that is scraped from the
        workload.
        """
        app = workload.app
        report = self._hook.merge(reports) if reports else self._sample(app, snapshot)
        if report is None:
            return None
        unit = STEPS if reports or (app and app.progress_total is not None) else TOKENS
        is_timed = bool(reports)
        if self._meter is None or (self._meter.unit, self._meter.is_timed) != (unit, is_timed):
            self._meter = PaceMeter(unit, is_timed=is_timed)
        # The speed of a multi-node job, or of a server without a backlog, does not show what the
        # local power limit allows.
        spans_nodes = bool(workload.tracked and workload.tracked.job.gang)
        lacks_requests = bool(unit == TOKENS and app and app.is_engine and not app.requests_waiting)
        return self._meter.observe(
            report,
            workload.readings(snapshot),
            snapshot.taken_at_seconds,
            is_shared=is_shared,
            is_paced_elsewhere=spans_nodes or lacks_requests,
        )

    def _sample(self, app: AppReading | None, snapshot: Snapshot) -> StepReport | None:
        total = work_total(app)
        if app is None or total is None or not 0 <= total < _COUNTER_MAX:
            return None
        at_seconds = scraped_at_seconds(app, snapshot)
        return None if at_seconds is None else self._counter.sample(total, at_seconds)

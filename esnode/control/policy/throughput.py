"""Measures a workload's throughput and power over windows of telemetry samples.

A unit of *work* is a token, a training step or whatever the workload's progress counter counts.
"""

from collections.abc import Iterable, Sequence
from statistics import fmean

from cluster.base.structs import dataclass
from esnode.control.policy.search import Measurement
from esnode.jobs.inventory.pace_tracker import scraped_at_seconds, work_total
from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.gpu import HARMFUL_THROTTLE_REASONS
from esnode.model.readings.snapshot import Snapshot

UNITS_MIN = 100
"""A window is extended until it has this much work, which bounds the counting error to 1%."""
EXTENSION_MAX = 10
"""A window with too little work ends anyway at this multiple of its normal length."""
_TIMED_STEPS_MIN = 5
"""Timed steps have no counting error."""
_NO_STEP = "waiting for the first step of a PyTorch optimizer"
NO_SIGNAL = (
    "no throughput signal: run a PyTorch job with --instrument, or export token counters or "
    "esnode_progress_total at the job's metrics_url or at app_metrics_url"
)


class Unmeasurable(Exception):
    """The workload cannot be measured now. The message says why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A workload at one scrape of its counter. Power is per GPU."""

    at_seconds: float
    work_total: float
    gpu_watts: float
    host_watts: float | None
    limit_watts: int
    minimum_watts: int
    maximum_watts: int
    is_throttled: bool
    requests_running: float | None = None
    utilization_ratio: float | None = None
    timed_seconds: float | None = None
    """The time that `work_total` took without pauses, if the training hook timed it."""
    is_paused: bool = False
    is_training: bool = False
    """The timed job has neither stalled nor finished, although it may pause."""
    steps_total: float | None = None
    """All steps of a timed job. Unlike `work_total`, this includes the steps that ended a pause."""
    longest_pause_seconds: float = 0.0


def sample_of(workload: Workload, snapshot: Snapshot) -> Sample:
    """Extract a workload's sample, or raise `Unmeasurable`.

    The training hook's steps are preferred to a scraped counter.
    """
    app = workload.app
    total = work_total(app)
    at_seconds = scraped_at_seconds(app, snapshot) if app else None
    timed_pace = workload.pace if workload.pace and workload.pace.is_timed else None
    if timed_pace:
        total = timed_pace.steady_total
        at_seconds = snapshot.taken_at_seconds
    if total is None or at_seconds is None:
        spec = workload.job and workload.job.spec
        raise Unmeasurable(_NO_STEP if spec and spec.is_instrumented else NO_SIGNAL)
    readings = [gpu.reading for gpu in snapshot.gpus if gpu.uuid in workload.gpus and gpu.reading]
    draw = _mean(reading.power_watts for reading in readings)

    # An unknown limit becomes 0, which the check below rejects.
    limits = [round(reading.power_limit_enforced_watts or 0) for reading in readings]
    maxima = {round(reading.power_limit_max_watts or 0) for reading in readings}
    if len(readings) < len(workload.gpus) or not (draw and all(limits) and all(maxima)):
        raise Unmeasurable("a GPU's draw or power limit is unknown")
    if len(maxima) > 1:
        raise Unmeasurable("the job's GPUs have different power ranges")
    reasons = {reason for reading in readings for reason in reading.throttle_reasons or ()}
    return Sample(
        at_seconds=at_seconds,
        work_total=total,
        gpu_watts=draw,
        host_watts=_host_watts(snapshot),
        limit_watts=min(limits),
        minimum_watts=max(
            round(reading.capabilities.lowest_limit_watts or 0) for reading in readings
        ),
        maximum_watts=min(maxima),
        is_throttled=bool(reasons & HARMFUL_THROTTLE_REASONS),
        requests_running=app.requests_running if app and not timed_pace else None,
        timed_seconds=timed_pace.steady_seconds if timed_pace else None,
        is_training=bool(
            timed_pace and timed_pace.training and timed_pace.training.steps_per_second
        ),
        steps_total=timed_pace.total if timed_pace else None,
        longest_pause_seconds=timed_pace.longest_pause_seconds if timed_pace else 0.0,
        is_paused=bool(timed_pace and timed_pace.is_paused),
        utilization_ratio=_mean(reading.utilization_ratio for reading in readings),
    )


def measure(samples: Sequence[Sample], window_seconds: float) -> Measurement | None:
    """Return the measurement of a window; None while the window is too short."""
    first = samples[0]
    last = samples[-1]
    seconds = last.at_seconds - first.at_seconds
    work = last.work_total - first.work_total
    units_min = UNITS_MIN

    # If the training hook times the steps, use that time instead of the time between samples.
    if first.timed_seconds is not None and last.timed_seconds is not None:
        seconds = last.timed_seconds - first.timed_seconds
        units_min = _TIMED_STEPS_MIN

    # A window with too few units of work is imprecise, so it must be `EXTENSION_MAX` times as long.
    if seconds < window_seconds * (1 if work >= units_min else EXTENSION_MAX):
        return None

    # Leave pauses out of the means, unless the whole window was a pause.
    samples = [sample for sample in samples if not sample.is_paused] or samples
    return Measurement(
        work_per_second=work / seconds,
        gpu_watts=fmean(sample.gpu_watts for sample in samples),
        host_watts=_mean(sample.host_watts for sample in samples) or 0.0,
        requests_running=_mean(sample.requests_running for sample in samples),
        utilization_ratio=_mean(sample.utilization_ratio for sample in samples),
    )


def _host_watts(snapshot: Snapshot) -> float | None:
    """Return one GPU's equal share of the node's draw besides its GPUs."""
    node = snapshot.power.node
    draw = _mean(None if gpu.reading is None else gpu.reading.power_watts for gpu in snapshot.gpus)
    if node is None or draw is None:
        return None
    return max(0.0, node.power_watts / len(snapshot.gpus) - draw)


def _mean(values: Iterable[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return fmean(known) if known else None

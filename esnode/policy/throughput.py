"""Measures a workload's throughput and power over windows of telemetry samples."""

from collections.abc import Iterable, Sequence
from statistics import fmean

from cluster.base.structs import dataclass
from esnode.policy.search import Measurement
from esnode.readings.app import AppReading
from esnode.readings.gpu import HARMFUL_THROTTLE_REASONS
from esnode.readings.snapshot import Snapshot
from esnode.workloads._inventory.workloads import Workload

UNITS_MIN = 100
"""A window is extended until it has this much work, which bounds the counting error to 1%."""
EXTENSION_MAX = 10
NO_SIGNAL = (
    "no throughput signal: export token counters or esnode_progress_total at the job's "
    "metrics_url, or at app_metrics_url"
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


def work_total(app: AppReading | None) -> float | None:
    """Return the progress counter, else generated tokens, else prompt tokens."""
    if app is None or app.progress_total is not None:
        return None if app is None else app.progress_total
    generated = sum(count.tokens_total for count in app.tokens if count.kind != "prompt")
    return generated or (sum(count.tokens_total for count in app.tokens) if app.tokens else None)


def sample_of(workload: Workload, snapshot: Snapshot) -> Sample:
    """Extract a workload's sample, or raise `Unmeasurable`."""
    app, total = workload.app, work_total(workload.app)
    scraped = {source.target: source.last_success_at_seconds for source in snapshot.sources}
    if app is None or total is None or (at_seconds := scraped.get(app.endpoint)) is None:
        raise Unmeasurable(NO_SIGNAL)
    readings = [gpu.reading for gpu in snapshot.gpus if gpu.uuid in workload.gpus and gpu.reading]
    draw = _mean(reading.power_watts for reading in readings)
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
        minimum_watts=max(round(reading.power_limit_min_watts or 0) for reading in readings),
        maximum_watts=min(maxima),
        is_throttled=bool(reasons & HARMFUL_THROTTLE_REASONS),
        requests_running=app.requests_running,
        utilization_ratio=_mean(reading.utilization_ratio for reading in readings),
    )


def measure(samples: Sequence[Sample], window_seconds: float) -> Measurement | None:
    """Return the measurement of a window; None while the window is too short."""
    seconds = samples[-1].at_seconds - samples[0].at_seconds
    work = samples[-1].work_total - samples[0].work_total
    if seconds < window_seconds * (1 if work >= UNITS_MIN else EXTENSION_MAX):
        return None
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

"""Per-job accounting of GPU energy and tokens.

Device counters keep running while the agent is down. Missing data is never estimated.

An *attempt* is one start of a job. Its usage is the increase of its GPUs' energy counters and of
its inference server's token counters, summed over the telemetry snapshots.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, field
from typing import Any

from cluster.base.structs import dataclass
from esnode.jobs.inventory.faulty_gpus import FaultyGpus, faulty_gpus_of
from esnode.jobs.model.gpu_use import GpuUseTotals, combined_use
from esnode.jobs.model.job import Job
from esnode.jobs.model.own_port import lacks_port
from esnode.jobs.model.spec import JobSpec
from esnode.model.readings.app import AppReading, display_url
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.snapshot import GpuState, Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class JobUsage:
    """The energy, tokens and GPU use of one attempt."""

    energy_joules: float | None = None
    tokens: float | None = None
    gpu_use: GpuUseTotals | None = None
    faulty_gpus: FaultyGpus | None = None
    """As of the last snapshot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedModels:
    """The engine and models that a server reports."""

    engine: str
    """See `AppReading.engine`."""
    models: tuple[str, ...]
    """Model names as used by clients."""


@dataclass(slots=True, kw_only=True)
class UsageAccumulator:
    """Accumulates one attempt's usage from counter readings."""

    gpu_joules: dict[str, float] = field(default_factory=dict)
    """Last counter of each GPU."""
    device_joules: dict[str, float] = field(default_factory=dict)
    """The last raw counter of each GPU that has a working one.

    `gpu_joules` includes corrections that are lost when the agent restarts, so only these values
    are persisted.
    """
    joules: float | None = None
    token_counts: dict[str, float] = field(default_factory=dict)
    tokens: float | None = None
    power_watts: float | None = None
    served: ServedModels | None = None
    gpu_use: GpuUseTotals | None = None
    faulty_gpus: FaultyGpus | None = None
    sampled_at: dict[str, float] = field(default_factory=dict)
    """By GPU: the monotonic time up to which `gpu_use` covers it."""

    def take_energy(self, gpu: GpuState, job_count: int = 1) -> None:
        """Add the increase of a GPU's energy counter, divided among the jobs on the GPU."""
        joules = gpu.energy_joules_total
        if joules is None:
            return
        before = self.gpu_joules.get(gpu.uuid)
        self.gpu_joules[gpu.uuid] = joules
        self.device_joules[gpu.uuid] = joules - gpu.energy_correction_joules
        if gpu.energy_source == "integrated":
            del self.device_joules[gpu.uuid]
        if before is not None and joules >= before:
            self.joules = (self.joules or 0.0) + (joules - before) / job_count

    def take_tokens(self, readings: Iterable[AppReading]) -> None:
        """Add the increase of the servers' token counters."""
        for reading in readings:
            if models := tuple(
                dict.fromkeys(count.model for count in reading.tokens if count.model)
            ):
                self.served = ServedModels(engine=reading.engine, models=models)
            for count in reading.tokens:
                key = f"{reading.endpoint} {count.model}/{count.kind}"
                before = self.token_counts.get(key)
                self.token_counts[key] = count.tokens_total
                if before is not None and count.tokens_total >= before:
                    self.tokens = (self.tokens or 0.0) + count.tokens_total - before


class JobMeter:
    """Tracks the usage of all running jobs on a node."""

    def __init__(self) -> None:
        """Start with no jobs."""
        self.joules_total = 0.0
        """Total for all jobs since the agent started."""
        self._usage: dict[str, UsageAccumulator] = {}
        self._job_counts: Counter[str] = Counter()
        """By GPU, as of the last snapshot."""

    def begin(self, job: Job, kept: Mapping[str, Any] | None = None) -> None:
        """Start metering an attempt, resuming from persisted usage if given."""
        self._usage[job.id] = _restored_usage(job, kept or {})

    def kept(self, job: Job) -> dict[str, Any] | None:
        """Return the usage to persist across agent restarts."""
        usage = self._usage.get(job.id)
        if usage is None:
            return None
        return {
            "epoch": job.epoch,
            "attempt": job.attempt,
            "gpu_joules": dict(usage.device_joules),  # copied because another thread writes it out
            "joules": usage.joules,
            "token_counts": dict(usage.token_counts),
            "tokens": usage.tokens,
            "gpu_use": None if usage.gpu_use is None else asdict(usage.gpu_use),
            "served": None if usage.served is None else asdict(usage.served),
        }

    def end(self, job: Job) -> None:
        """Stop metering an ended attempt."""
        self._usage.pop(job.id, None)

    def take(self, snapshot: Snapshot, jobs: Iterable[Job]) -> None:
        """Update usage from a snapshot and the running jobs."""
        gpus = {gpu.uuid: gpu for gpu in snapshot.gpus}
        jobs = tuple(jobs)
        self._job_counts = Counter(uuid for job in jobs for uuid in job.gpus)
        for job in jobs:
            usage = self._usage.get(job.id)
            if usage is None:
                continue
            own = [gpus[uuid] for uuid in job.gpus if uuid in gpus]
            usage.faulty_gpus = faulty_gpus_of(snapshot, job.gpus)
            before = usage.joules or 0.0
            for gpu in own:
                usage.take_energy(gpu, self._job_counts[gpu.uuid])
            self.joules_total += (usage.joules or 0.0) - before
            # The job's draw is known only if all of its GPUs report one.
            draws = [
                gpu.reading.power_average_watts / self._job_counts[gpu.uuid]
                for gpu in own
                if gpu.reading is not None and gpu.reading.power_average_watts is not None
            ]
            usage.power_watts = sum(draws) if own and len(draws) == len(job.gpus) else None
            url = None if job.spec is None else metrics_url_of(job.spec)
            if url is not None:
                endpoint = display_url(url)
                usage.take_tokens(
                    reading for reading in snapshot.app.endpoints if reading.endpoint == endpoint
                )

    def take_gpu_use(
        self, job: Job, snapshot: Snapshot, used_bytes: Callable[[GpuReading], int | None]
    ) -> None:
        """Add a snapshot's utilization and memory. Call `take` first."""
        usage = self._usage.get(job.id)
        if usage is None:
            return
        for gpu in snapshot.gpus:
            if gpu.uuid not in job.gpus or gpu.reading is None:
                continue
            # A reading from before the job's first snapshot may show the GPU's previous job.
            since = usage.sampled_at.setdefault(gpu.uuid, snapshot.taken_at_seconds)
            read_at = snapshot.taken_at_seconds - (gpu.age_seconds or 0.0)
            if read_at <= since:
                continue
            usage.sampled_at[gpu.uuid] = read_at
            # The driver reports only the utilization of the whole GPU.
            ratio = gpu.reading.utilization_ratio if self._job_counts[gpu.uuid] == 1 else None
            seconds = 0.0 if ratio is None else read_at - since
            sample = GpuUseTotals(
                measured_seconds=seconds,
                busy_seconds=seconds * min(1.0, ratio or 0.0),
                peak_memory_bytes=used_bytes(gpu.reading),
            )
            usage.gpu_use = combined_use(usage.gpu_use, sample)

    def use_of(self, job: Job) -> JobUsage:
        """Return the current attempt's usage."""
        usage = self._usage.get(job.id, UsageAccumulator())
        return JobUsage(
            energy_joules=usage.joules,
            tokens=usage.tokens,
            gpu_use=usage.gpu_use,
            faulty_gpus=usage.faulty_gpus,
        )

    def served_by(self, job: Job) -> ServedModels | None:
        """Return the models that the job serves, if it reports any."""
        usage = self._usage.get(job.id)
        return None if usage is None else usage.served

    def power_watts_of(self, job: Job) -> float | None:
        """Return the current draw of the job's GPUs."""
        usage = self._usage.get(job.id)
        return None if usage is None else usage.power_watts


def _restored_usage(job: Job, stored: Mapping[str, Any]) -> UsageAccumulator:
    """Restore persisted usage, ignoring other attempts and unknown formats."""
    try:
        if (stored["epoch"], stored["attempt"]) != (job.epoch, job.attempt):
            return UsageAccumulator()
        counters = {str(uuid): float(value) for uuid, value in stored["gpu_joules"].items()}
        return UsageAccumulator(
            gpu_joules=counters,
            device_joules=dict(counters),
            joules=None if stored["joules"] is None else float(stored["joules"]),
            token_counts={str(key): float(value) for key, value in stored["token_counts"].items()},
            tokens=None if stored["tokens"] is None else float(stored["tokens"]),
            gpu_use=_gpu_use_of(stored.get("gpu_use")),
            served=_served_of(stored.get("served")),
        )
    except KeyError, TypeError, ValueError, AttributeError, ArithmeticError:
        return UsageAccumulator()


def _gpu_use_of(stored: Mapping[str, Any] | None) -> GpuUseTotals | None:
    """Restore the GPU use; older versions did not persist it."""
    totals = None if stored is None else GpuUseTotals(**stored)
    return totals if totals and totals.is_valid else None


def _served_of(stored: Mapping[str, Any] | None) -> ServedModels | None:
    """Restore the served models; older versions did not persist them."""
    if stored is None:
        return None
    return ServedModels(engine=str(stored["engine"]), models=tuple(map(str, stored["models"])))


def metrics_url_of(spec: JobSpec) -> str | None:
    """Return the job's metrics URL; an engine defaults to its `/metrics`.

    A URL that stands for the job's own port counts only after `Job.with_port`.
    """
    url = spec.metrics_url
    if url is None and spec.engine_url is not None:
        url = f"{spec.engine_url.rstrip('/')}/metrics"
    return None if lacks_port(url) else url


def metrics_urls_of(jobs: Iterable[Job]) -> tuple[str, ...]:
    """Return the distinct metrics URLs of these jobs."""
    urls = (metrics_url_of(job.spec) for job in jobs if job.spec is not None)
    return tuple(dict.fromkeys(url for url in urls if url is not None))

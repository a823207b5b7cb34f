"""Joins GPU readings with the workloads and inference servers that use each GPU."""

from collections.abc import Callable, Iterable, Sequence

from esnode.insights.aiops.model import GpuSample
from esnode.insights.aiops.rates import CounterRates
from esnode.jobs.inventory.metering import metrics_urls_of
from esnode.jobs.inventory.workloads import UNMANAGED, Workload, list_workloads
from esnode.jobs.model.job import Job
from esnode.model.readings.app import AppReading, display_url
from esnode.model.readings.clock_causes import core_clock_hertz
from esnode.model.readings.snapshot import Snapshot
from esnode.model.totals import sum_if_complete


def sample_gpus(
    snapshot: Snapshot,
    jobs: Sequence[Job],
    limit_source: Callable[[str], str],
    rates: CounterRates,
    workloads: Sequence[Workload] | None = None,
) -> dict[str, GpuSample]:
    """Return a sample for each GPU that has been read or is lost. `jobs` are the running ones."""
    if workloads is None:
        workloads = list_workloads(snapshot, jobs)
    endpoints = snapshot.app.endpoints
    speeds = {server.endpoint: _token_rate(server, snapshot, rates) for server in endpoints}
    # A server is *unowned* if neither the configuration nor an esnode job says whose it is.
    claimed = _endpoints(jobs)
    unowned = [server for server in endpoints if not server.of and server.endpoint not in claimed]
    samples = {}
    for gpu in snapshot.gpus:
        if (reading := gpu.reading) is None:
            if gpu.is_up is False and not gpu.is_driver_busy:
                samples[gpu.uuid] = GpuSample(index=gpu.index, is_lost=True)
            continue

        # Name the GPU's work by its esnode jobs if it has any, and otherwise by its other
        # workloads.
        holders = [workload for workload in workloads if gpu.uuid in workload.gpus]
        own_jobs = [workload.job for workload in holders if workload.job]
        names = [name for job in own_jobs for name in (job.name, job.id)]
        names = names or [name for workload in holders for name in _external_names(workload)]
        urls = _endpoints(own_jobs)
        servers = [server for server in endpoints if server.endpoint in urls or server.of in names]
        if not servers and not own_jobs:
            servers = unowned  # a server of unknown origin is attributed to the GPUs without a job
        is_scheduled = bool(own_jobs) or any(workload.manager == "slurm" for workload in holders)
        samples[gpu.uuid] = GpuSample(
            index=gpu.index,
            utilization_ratio=reading.utilization_ratio,
            clock_hertz=core_clock_hertz(reading),
            tokens_per_second=sum_if_complete(speeds[server.endpoint] for server in servers),
            steps_per_second=_step_rate(holders),
            requests=sum_if_complete(map(_requests, servers)),
            temperature_celsius=reading.temperature_celsius,
            throttle_reasons=reading.throttle_reasons,
            draw_watts=reading.power_watts,
            limit_watts=reading.power_limit_enforced_watts,
            limit_source=limit_source(gpu.uuid),
            # Names from cgroups and mapping files need not be valid UTF-8.
            jobs=tuple(name.encode(errors="replace").decode() for name in dict.fromkeys(names)),
            pids=frozenset(process.pid for process in reading.work_processes),
            is_batch=is_scheduled and all(_requests(server) is None for server in servers),
        )
    return samples


def _step_rate(holders: Iterable[Workload]) -> float | None:
    paces = (workload.pace for workload in holders if workload.pace)
    return next((pace.training.steps_per_second for pace in paces if pace.training), None)


def _external_names(workload: Workload) -> list[str]:
    """Return the IDs of a workload that is not an esnode job; none if nothing manages it."""
    if workload.kind == UNMANAGED:
        return []
    return [workload.id, *(use.job_id for use in workload.uses if use.job_id)]


def _endpoints(jobs: Iterable[Job]) -> set[str]:
    """Return the jobs' metrics URLs, in the form in which a snapshot names its endpoints."""
    return set(map(display_url, metrics_urls_of(jobs)))


def _token_rate(server: AppReading, snapshot: Snapshot, rates: CounterRates) -> float | None:
    """Return generated tokens per second; prompt tokens arrive in bursts."""
    total = sum_if_complete(count.tokens_total for count in server.tokens if count.kind != "prompt")
    if total is None:
        return None
    read_at = (
        source.last_success_at_seconds
        for source in snapshot.sources
        if source.target == server.endpoint
    )
    return rates.update(
        server.endpoint, server, total, next(read_at, None) or snapshot.taken_at_seconds
    )


def _requests(server: AppReading) -> float | None:
    """Return a server's running and queued requests; None if it does not report them."""
    running = server.requests_running
    return None if running is None else running + (server.requests_waiting or 0.0)

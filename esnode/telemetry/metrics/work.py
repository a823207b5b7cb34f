"""Cgroup and process usage metrics, and GPU-to-job attribution.

A `_family` call in the table takes a collector and label names, then one row per metric: (name
without ``esnode_``, Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one
scrape and yields (label values, value) pairs. None produces no series.

`_BASIC` lists the metrics that `esnode metrics basic` shows.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.model.readings.snapshot import GroupUse, ProcessUse, Snapshot
from esnode.telemetry.metrics.model import MetricsView, Sample, Value, each, families, one

_BASIC = frozenset({"gpu_job_info"})
_family = partial(families, basic=_BASIC)
Read = Callable[[MetricsView], Iterable[Sample]]


def _group(get: Callable[[GroupUse], Value]) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for use in snapshot.work.groups:
            yield (use.group.kind, use.group.name), get(use)

    return each(expand)


def _process(get: Callable[[ProcessUse], Value]) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for use in snapshot.work.processes:
            yield (str(use.process.pid), use.process.name), get(use)

    return each(expand)


def _slice(attribute: str) -> Read:
    def expand(snapshot: Snapshot) -> Iterator[Sample]:
        for reading in snapshot.work.slices:
            yield (reading.name,), getattr(reading, attribute)

    return each(expand)


def _cpu_energy(snapshot: Snapshot) -> Iterator[Sample]:
    yield ("active",), snapshot.work.active_energy_joules_total
    yield ("idle",), snapshot.work.idle_energy_joules_total


def _gpu_jobs(snapshot: Snapshot) -> Iterator[Sample]:
    for job in snapshot.gpu_jobs.jobs:
        yield (
            job.uuid, job.kind, job.job_id, job.namespace, job.pod, job.container, job.user,
            job.mig_uuid,
        ), 1  # fmt: skip


def _gpu_job_ages(snapshot: Snapshot) -> Iterator[Sample]:
    ages: dict[str, float] = {}
    for job in snapshot.gpu_jobs.jobs:
        ages[job.kind] = max(job.age_seconds, ages.get(job.kind, 0.0))
    for kind, age in ages.items():
        yield (kind,), round(age, 3)


WORK = (
    *_family(
        "work", ("kind", "name"),
        ("work_cpu_seconds_total", "counter", "CPU time of the top work_count services, sessions, pods, containers and jobs. Their cgroups do not overlap.", _group(lambda u: u.group.cpu_seconds_total)),
        ("work_memory_bytes", "gauge", "Memory usage of the cgroup, including page cache.", _group(lambda u: u.group.memory_bytes)),
        ("work_energy_estimated_joules_total", "counter", "Estimated active CPU energy of the cgroup since the agent started, apportioned by CPU time.", _group(lambda u: u.energy_joules_total)),
    ),
    *_family("work", (), ("work_unlisted", "gauge", "Cgroups not exported because they are outside the top work_count.", one(lambda s: s.work.unlisted_count))),
    *_family(
        "work", ("slice",),
        ("slice_cpu_seconds_total", "counter", "CPU time of each top-level cgroup, including its descendants.", _slice("cpu_seconds_total")),
        ("slice_memory_bytes", "gauge", "Memory usage of each top-level cgroup, including page cache.", _slice("memory_bytes")),
    ),
    *_family("work", ("state",), ("cpu_energy_estimated_joules_total", "counter", "CPU and DRAM energy (RAPL), split by utilization into active (load-dependent) and idle (baseline).", each(_cpu_energy))),
    *_family(
        "work", ("pid", "name"),
        ("process_cpu_seconds_total", "counter", "CPU time of the top processes; requires work_per_process.", _process(lambda u: u.process.cpu_seconds_total)),
        ("process_memory_bytes", "gauge", "Resident memory of the top processes.", _process(lambda u: u.process.memory_bytes)),
        ("process_energy_estimated_joules_total", "counter", "Estimated active CPU energy of the top processes, apportioned by CPU time.", _process(lambda u: u.energy_joules_total)),
    ),
)  # fmt: skip

GPU_JOBS = (
    *_family("gpu", ("uuid", "kind", "job_id", "namespace", "pod", "container", "user", "mig_uuid"), ("gpu_job_info", "info", "One series per pod, job or service using the GPU, from the kubelet, job mapping files or process cgroups.", each(_gpu_jobs))),
    *_family("gpu", ("kind",), ("gpu_job_age_seconds", "gauge", "Age of the GPU-to-job mapping, which is retained for 15 minutes while its source is unavailable.", each(_gpu_job_ages))),
)  # fmt: skip

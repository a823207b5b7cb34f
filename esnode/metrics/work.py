"""Families of the units of work, and of who has which GPU."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.metrics.model import Sample, Value, View, each, families, one
from esnode.readings.snapshot import GroupUse, ProcessUse, Snapshot

_BASIC = frozenset({"gpu_job_info"})
_family = partial(families, basic=_BASIC)
Read = Callable[[View], Iterable[Sample]]


def _group(get: Callable[[GroupUse], Value]) -> Read:
    return each(lambda s: (((u.group.kind, u.group.name), get(u)) for u in s.work.groups))


def _process(get: Callable[[ProcessUse], Value]) -> Read:
    return each(
        lambda s: (((str(u.process.pid), u.process.name), get(u)) for u in s.work.processes)
    )


def _slice(attribute: str) -> Read:
    return each(lambda s: (((one.name,), getattr(one, attribute)) for one in s.work.slices))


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
        ("work_cpu_seconds_total", "counter", "CPU time of a service, session, pod, container or job: the largest work_count of them. None is contained in another.", _group(lambda u: u.group.cpu_seconds_total)),
        ("work_memory_bytes", "gauge", "Its memory, page cache included.", _group(lambda u: u.group.memory_bytes)),
        ("work_energy_estimated_joules_total", "counter", "Its share of the processors' active energy by CPU time, while the agent ran. An estimate.", _group(lambda u: u.energy_joules_total)),
    ),
    *_family("work", (), ("work_unlisted", "gauge", "Units of work that use less and have no series.", one(lambda s: s.work.unlisted_count))),
    *_family(
        "work", ("slice",),
        ("slice_cpu_seconds_total", "counter", "CPU time of the control groups right below the root, which contain all the others.", _slice("cpu_seconds_total")),
        ("slice_memory_bytes", "gauge", "Their memory, page cache included.", _slice("memory_bytes")),
    ),
    *_family("work", ("state",), ("cpu_energy_estimated_joules_total", "counter", "Energy of the processors and their memory (RAPL), split by utilisation: active goes with the load, idle is drawn anyway.", each(_cpu_energy))),
    *_family(
        "work", ("pid", "name"),
        ("process_cpu_seconds_total", "counter", "CPU time of the largest processes, with work_per_process.", _process(lambda u: u.process.cpu_seconds_total)),
        ("process_memory_bytes", "gauge", "Their resident memory.", _process(lambda u: u.process.memory_bytes)),
        ("process_energy_estimated_joules_total", "counter", "Their share of the processors' active energy by CPU time. An estimate.", _process(lambda u: u.energy_joules_total)),
    ),
)  # fmt: skip

GPU_JOBS = (
    *_family("gpu", ("uuid", "kind", "job_id", "namespace", "pod", "container", "user", "mig_uuid"), ("gpu_job_info", "info", "Who has the GPU: one series for each pod, job or service that shares it. By the kubelet, a scheduler's files, or the control groups of the processes on it.", each(_gpu_jobs))),
    *_family("gpu", ("kind",), ("gpu_job_age_seconds", "gauge", "Age of that knowledge: it is kept for 15 minutes while its source is silent.", each(_gpu_job_ages))),
)  # fmt: skip

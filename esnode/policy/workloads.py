"""Lists the workloads on this node's GPUs, for selectors, actions and efficiency reports."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from cluster.base.structs import dataclass, replace
from esnode.federation.node_state import BUSY_RATIO
from esnode.readings.app import AppReading, display_url
from esnode.readings.snapshot import GpuJob, Snapshot
from esnode.workloads.job import Job
from esnode.workloads.metering import metrics_url_of

if TYPE_CHECKING:
    from esnode.schedulers.jobs import TrackedJob
    from esnode.schedulers.service import SchedulerService

OWN = "esnode"
UNMANAGED = "unmanaged"
SCHEDULED_KINDS = ("kubernetes", "slurm", "hpc")


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """An esnode job, pod, Slurm job, service, or all GPU use without a known owner."""

    kind: str
    id: str
    name: str
    gpus: tuple[str, ...]
    labels: dict[str, str]
    app: AppReading | None = None
    """The workload's metrics endpoint."""
    job: Job | None = None
    """Set for an esnode job."""
    tracked: "TrackedJob | None" = None
    """Set for a job that the configured scheduler lists."""

    @property
    def key(self) -> tuple[str, str]:
        """Identifies the workload on this node."""
        return self.kind, self.id


def list_workloads(
    snapshot: Snapshot, running: Iterable[Job], scheduled: Sequence[Workload] = ()
) -> list[Workload]:
    """Return the running esnode jobs and every other user of a GPU."""
    own = [own_workload(job, snapshot) for job in running]
    groups: dict[tuple[str, str], list[GpuJob]] = {}
    listed = {gpu for workload in scheduled for gpu in workload.gpus}
    for use in snapshot.gpu_jobs.jobs:
        if use.kind != OWN and not (use.kind in SCHEDULED_KINDS and use.uuid in listed):
            name = f"{use.namespace}/{use.pod}" if use.pod else use.job_id
            groups.setdefault((use.kind, name), []).append(use)
    external = [_external(name, uses, snapshot) for (_, name), uses in groups.items()]
    external += scheduled
    taken = {gpu for workload in (*own, *external) for gpu in workload.gpus}
    if unowned := [
        GpuJob(uuid=gpu.uuid, kind=UNMANAGED)
        for gpu in snapshot.gpus
        if gpu.uuid not in taken
        and gpu.reading is not None
        and (gpu.reading.processes or (gpu.reading.utilization_ratio or 0) >= BUSY_RATIO)
    ]:
        external.append(_external(UNMANAGED, unowned, snapshot))
    own_apps = [workload.app for workload in own]
    spare = [app for app in snapshot.app.endpoints if not app.of and app not in own_apps]
    if len(external) == len(spare) == 1 and external[0].app is None:  # unambiguous without #NAME
        external = [replace(external[0], app=spare[0])]
    return [workload for workload in (*own, *external) if workload.gpus]


def scheduled_workloads(snapshot: Snapshot, scheduler: "SchedulerService") -> list[Workload]:
    """Describe the scheduler's jobs, with their pod labels or partition and QOS."""
    workloads, kind = [], scheduler.deps.config.scheduler
    for entry in scheduler.jobs.running.values():
        if uses := [GpuJob(uuid=gpu, kind=kind, job_id=entry.job.cgroup_id) for gpu in entry.gpus]:
            workload = _external(entry.job.id, uses, snapshot)
            workloads.append(
                replace(workload, labels=entry.job.labels | workload.labels, tracked=entry)
            )
    return workloads


def own_workload(job: Job, snapshot: Snapshot) -> Workload:
    """Describe an esnode job."""
    assert job.spec is not None
    url = metrics_url_of(job.spec)
    apps = (app for app in snapshot.app.endpoints if url and app.endpoint == display_url(url))
    return Workload(
        kind=OWN,
        id=job.id,
        name=job.name,
        gpus=job.gpus,
        labels={"kind": OWN, "job": job.name, "user": job.owner.user, "load": job.spec.load},
        app=next(apps, None),
        job=job,
    )


def _external(name: str, uses: list[GpuJob], snapshot: Snapshot) -> Workload:
    use = uses[0]
    labels = {"job": name, "user": use.user, "namespace": use.namespace, "pod": use.pod}
    apps = (app for app in snapshot.app.endpoints if app.of and app.of in (name, use.job_id))
    return Workload(
        kind=use.kind,
        id=name,
        name=name,
        gpus=tuple(dict.fromkeys(use.uuid for use in uses)),
        labels={"kind": use.kind} | {key: value for key, value in labels.items() if value},
        app=next(apps, None),
    )

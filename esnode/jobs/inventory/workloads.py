"""Lists the workloads on this node's GPUs. No I/O.

A *workload*, or *holder*, is anything that uses a GPU or has one allocated. The list combines three
sources:

- The jobs that the agent knows: its own, and those that Slurm or Kubernetes lists.
- *Uses* (`GpuJob`): telemetry's entries that tie a GPU to a job. They come from the kubelet, from
  the cgroups of processes, or from job mapping files, whose kind is ``hpc``.
- The processes that the GPU driver reports.

The sources may know one job by different names, its *aliases*. Work that no source explains goes to
a single workload of the kind `UNMANAGED`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from cluster.base.structs import dataclass, replace
from esnode.jobs.inventory.metering import metrics_url_of
from esnode.jobs.inventory.pace import Pace
from esnode.jobs.inventory.scheduler_jobs import TrackedJob
from esnode.jobs.model.job import Job
from esnode.model.readings.app import AppReading, display_url
from esnode.model.readings.gpu import GpuProcess, GpuReading
from esnode.model.readings.snapshot import GpuJob, Snapshot

OWN = "esnode"
UNMANAGED = "unmanaged"
SCHEDULED_KINDS = ("kubernetes", "slurm", "hpc")


class ProcessOnGpu(NamedTuple):
    """A process, and the UUID of a GPU that it uses."""

    gpu: str
    process: GpuProcess

    @property
    def name(self) -> str:
        """The display name of a process without an owner."""
        return f"{self.process.name or 'hidden'} (pid {self.process.pid})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """An esnode job, pod, Slurm job, service, or all GPU use without a known owner."""

    kind: str
    id: str
    name: str
    gpus: tuple[str, ...]
    """The GPUs that the workload was allocated or uses."""
    labels: dict[str, str]
    app: AppReading | None = None
    """The workload's metrics endpoint."""
    job: Job | None = None
    """Set for an esnode job."""
    tracked: TrackedJob | None = None
    """Set for a job that the configured scheduler lists."""
    listed_age_seconds: float | None = None
    """Time since the scheduler listed `tracked`; None if that was before the agent started."""
    uses: tuple[GpuJob, ...] = ()
    """The workload's entries of `Snapshot.gpu_jobs`."""
    processes: tuple[ProcessOnGpu, ...] = ()
    pace: Pace | None = None
    """Set if the workload reports steps or tokens."""

    def readings(self, snapshot: Snapshot) -> list[GpuReading]:
        """Return the readings of the workload's GPUs; empty if one is missing."""
        readings = [gpu.reading for gpu in snapshot.gpus if gpu.uuid in self.gpus and gpu.reading]
        return readings if len(readings) == len(self.gpus) else []

    @property
    def key(self) -> tuple[str, str]:
        """Identifies the workload on this node."""
        return self.kind, self.id

    @property
    def manager(self) -> str:
        """The kind, with job mapping files counted as Slurm."""
        return _manager_of(self.kind)

    @property
    def is_scheduled(self) -> bool:
        """Whether this is a Slurm job or a pod, which holds its GPUs even without a process."""
        return self.kind in SCHEDULED_KINDS

    @property
    def aliases(self) -> set[str]:
        """The ID, and the names of the workload's cgroup."""
        names = {self.id, *(use.job_id or use.pod_uid for use in self.uses)}
        if self.tracked:
            names.add(self.tracked.job.cgroup_id)
        return names - {""}


def list_workloads(
    snapshot: Snapshot,
    running: Iterable[Job],
    scheduled: Sequence[Workload] = (),
    job_of_pid: Mapping[int, str] | None = None,
) -> list[Workload]:
    """Return the running esnode jobs and every other holder of a GPU.

    A process in `job_of_pid` belongs to that esnode job, whatever its cgroup.
    """
    processes = [
        ProcessOnGpu(gpu.uuid, process)
        for gpu in snapshot.gpus
        if gpu.reading is not None
        for process in gpu.reading.work_processes
    ]
    processes += [
        ProcessOnGpu(gpu.uuid, process)
        for gpu in snapshot.gpus
        if gpu.reading is not None
        for process in gpu.reading.unlisted_processes
        if process.pid in (job_of_pid or ())
    ]
    own = [own_workload(job, snapshot) for job in running]
    builder = _ListBuilder([*own, *scheduled], job_of_pid or {})

    # Assign from the best evidence to the weakest: allocations, then processes, and last the load
    # on a GPU that neither explains.
    for use in snapshot.gpu_jobs.jobs:
        builder.add_use(use, processes)
    for process in processes:
        builder.add_process(process)
    for gpu in snapshot.gpus:
        if gpu.reading is not None and gpu.reading.has_work:
            builder.add_unexplained_work(gpu.uuid)
    workloads = with_endpoints(builder.workloads(), snapshot.app.endpoints)
    return [workload for workload in workloads if workload.gpus]


def own_workload(job: Job, snapshot: Snapshot) -> Workload:
    """Describe an esnode job."""
    assert job.spec is not None
    workload = Workload(
        kind=OWN,
        id=job.id,
        name=job.name,
        gpus=job.gpus,
        labels={"kind": OWN, "job": job.name, "user": job.owner.user, "load": job.spec.load},
        job=job,
    )
    return replace(workload, app=_declared_endpoint(workload, snapshot.app.endpoints))


def tracked_workload(entry: TrackedJob, kind: str, snapshot: Snapshot) -> Workload:
    """Describe a scheduler's job, with its pod labels or partition and QOS."""
    workload = Workload(
        kind=kind,
        id=entry.job.id,
        name=entry.job.id,
        gpus=entry.gpus,
        labels=entry.job.labels | {"kind": kind, "job": entry.job.id},
        tracked=entry,
    )
    return replace(workload, app=_declared_endpoint(workload, snapshot.app.endpoints))


def with_endpoints(
    workloads: Iterable[Workload], endpoints: Sequence[AppReading]
) -> list[Workload]:
    """Give each workload its metrics endpoint."""
    matched = [
        replace(workload, app=_declared_endpoint(workload, endpoints)) for workload in workloads
    ]
    own = [workload for workload in matched if workload.job]
    external = [workload for workload in matched if not workload.job]
    own_apps = [workload.app for workload in own]
    spare = [app for app in endpoints if not app.of and app not in own_apps]
    # An endpoint's URL names its workload with a `#NAME` suffix. One unnamed endpoint and one
    # external workload belong together even without that.
    if len(external) == len(spare) == 1 and external[0].app is None:
        external = [replace(external[0], app=spare[0])]
    return [*own, *external]


def _declared_endpoint(workload: Workload, endpoints: Sequence[AppReading]) -> AppReading | None:
    if workload.job and workload.job.spec:
        url = metrics_url_of(workload.job.spec)
        return next((app for app in endpoints if url and app.endpoint == display_url(url)), None)
    return next((app for app in endpoints if app.of in workload.aliases), None)


def _manager_of(kind: str) -> str:
    return "slurm" if kind == "hpc" else kind


class _ListBuilder:
    """Assigns each allocation and each process to one workload."""

    def __init__(self, known: Iterable[Workload], job_of_pid: Mapping[int, str]) -> None:
        self._job_of_pid = job_of_pid
        self._workloads: dict[tuple[str, str], Workload] = {}
        """By manager and ID."""
        self._ids: dict[tuple[str, str], str] = {}
        """Workload IDs, by manager and alias."""
        for workload in known:
            self._store(workload)

    def workloads(self) -> list[Workload]:
        return list(self._workloads.values())

    def add_use(self, use: GpuJob, processes: Iterable[ProcessOnGpu]) -> None:
        if use.kind == OWN:
            return
        workload = self._find(use.kind, use.name) or self._find(use.kind, use.job_id)
        if job_id := self._job_of_cgroup(use, processes):
            workload = self._find(OWN, job_id)
        elif workload is None and not self._is_listed_gpu(use):
            workload = _external(use)
        if workload is None:
            return
        if workload.kind == "hpc" and use.kind == "slurm":  # a process also tells the user
            workload = replace(workload, kind=use.kind, labels=_external(use).labels)
        self._store(replace(workload, uses=(*workload.uses, use)), use.uuid)

    def add_process(self, entry: ProcessOnGpu) -> None:
        candidates = self._possible_owners(*entry)
        if len(candidates) == 1:
            (workload,) = candidates
            self._store(replace(workload, processes=(*workload.processes, entry)), entry.gpu)

    def add_unexplained_work(self, gpu: str) -> None:
        if not self._holders(gpu):
            self._store(self._unmanaged(gpu), gpu)

    def _job_of_cgroup(self, use: GpuJob, processes: Iterable[ProcessOnGpu]) -> str | None:
        """Return the esnode job that lists every process behind an entry, if there is one."""
        jobs = {
            self._job_of_pid.get(process.pid)
            for gpu, process in processes
            if gpu == use.uuid and process.owner and process.owner.name == use.job_id
        }
        return jobs.pop() if len(jobs) == 1 else None

    def _is_listed_gpu(self, use: GpuJob) -> bool:
        """Whether the scheduler names the GPU's jobs. Telemetry may know them by other IDs."""
        return use.kind in SCHEDULED_KINDS and any(
            holder.tracked for holder in self._holders(use.uuid)
        )

    def _possible_owners(self, gpu: str, process: GpuProcess) -> list[Workload]:
        """Return the workloads to which a process may belong, using the best evidence first.

        The caller assigns the process only if there is exactly one.
        """
        owner = process.owner
        job_id = self._job_of_pid.get(process.pid)
        if job_id and (workload := self._find(OWN, job_id)):
            return [workload]
        if owner and not job_id and (workload := self._find(owner.kind, owner.name)):
            return [workload]

        # The process names no known workload, so choose among those that hold its GPU.
        holders = self._holders(gpu)
        scheduled = [holder for holder in holders if holder.is_scheduled]
        if job_id or owner is None or owner.kind == OWN:  # of an ended job, or of no known cgroup
            own = [holder for holder in holders if holder.job]
            if job_id and any(holder.job and holder.job.shares_gpu for holder in own):
                return []  # a neighbour that has ended since the reading
            is_hidden = process.name is None and owner is None  # or it has just exited
            return own or scheduled or (holders if is_hidden else []) or [self._unmanaged(gpu)]
        if same_manager := [holder for holder in scheduled if holder.manager == owner.kind]:
            return same_manager
        return [_external(GpuJob(uuid=gpu, kind=owner.kind, job_id=owner.name, user=process.user))]

    def _holders(self, gpu: str) -> list[Workload]:
        return [workload for workload in self._workloads.values() if gpu in workload.gpus]

    def _unmanaged(self, gpu: str) -> Workload:
        known = self._find(UNMANAGED, UNMANAGED)
        return known or _external(GpuJob(uuid=gpu, kind=UNMANAGED, job_id=UNMANAGED))

    def _find(self, kind: str, alias: str) -> Workload | None:
        manager = _manager_of(kind)
        return self._workloads.get((manager, self._ids.get((manager, alias), alias)))

    def _store(self, workload: Workload, gpu: str = "") -> None:
        if gpu and gpu not in workload.gpus:
            workload = replace(workload, gpus=(*workload.gpus, gpu))
        self._workloads[workload.manager, workload.id] = workload
        for alias in workload.aliases:
            self._ids[workload.manager, alias] = workload.id


def _external(use: GpuJob) -> Workload:
    labels = {"job": use.name, "user": use.user, "namespace": use.namespace, "pod": use.pod}
    return Workload(
        kind=use.kind,
        id=use.name,
        name=use.name,
        gpus=(use.uuid,),
        labels={"kind": use.kind} | {key: value for key, value in labels.items() if value},
    )

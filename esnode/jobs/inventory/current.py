"""Keeps the node's one list of workloads, which the scheduler, the API and the metrics share.

A *workload* is anything that uses a GPU or has one allocated: an esnode job, a Slurm job, a pod, a
service or an unmanaged process. Its *pace* is its measured speed, in training steps or tokens per
second.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from cluster.base.structs import replace
from esnode.jobs.inventory.pace import Pace
from esnode.jobs.inventory.unused import UnusedGpus
from esnode.jobs.inventory.workloads import Workload, list_workloads, own_workload
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.model.readings.snapshot import Snapshot

REPORTING_PIDS_MAX = 64


class Inventory:
    """Lists the workloads once per snapshot, and again if a job starts or ends in between."""

    def __init__(
        self, running: Callable[[], Sequence[Job]], pids_of: Callable[[JobId], Iterable[int]]
    ) -> None:
        self._scheduler_jobs: Callable[[Snapshot], Sequence[Workload]] = lambda snapshot: ()
        self.paces: Mapping[tuple[str, str], Pace] = {}
        """By `Workload.key`."""
        self.unused = UnusedGpus()
        """As of the latest list."""
        self._running = running
        self._pids_of = pids_of
        self._snapshot: Snapshot | None = None
        self._jobs: tuple[Sequence[Job], Sequence[Workload]] = ((), ())
        """The esnode jobs and the scheduler's jobs from which the cached list was built."""
        self._job_of_pid: dict[int, str] = {}
        self._workloads: Sequence[Workload] = ()

    def attach_scheduler(self, jobs: Callable[[Snapshot], Sequence[Workload]]) -> None:
        """Also list the jobs of Slurm or Kubernetes."""
        self._scheduler_jobs = jobs

    def workloads(self, snapshot: Snapshot) -> Sequence[Workload]:
        """Return every holder of a GPU."""
        running = self._running()
        scheduled = self._scheduler_jobs(snapshot)
        if snapshot is not self._snapshot or (running, scheduled) != self._jobs:
            self._update_pids(snapshot, running)
            self._workloads = list_workloads(snapshot, running, scheduled, self._job_of_pid)
            self.set_paces(self.paces)
            self.unused.observe(snapshot, self._workloads)
            self._snapshot = snapshot
            self._jobs = running, scheduled
        return self._workloads

    def with_cpu_jobs(self, snapshot: Snapshot) -> list[Workload]:
        """Return the holders of GPUs, and the running esnode jobs that have no GPU."""
        cpu_jobs = [
            own_workload(job, snapshot) for job in self._running() if job.spec and not job.gpus
        ]
        return [*self.workloads(snapshot), *map(self._with_pace, cpu_jobs)]

    def reporting_pids(self, workload: Workload) -> list[int]:
        """Return the processes that may report a workload's steps, those on a GPU first."""
        pids = [entry.process.pid for entry in workload.processes]
        if job := workload.job:
            if not (job.spec and job.spec.is_instrumented):
                return []
            # An outside process on the job's GPU is listed with the job, but is not part of it.
            own = set(self._pids_of(job.id))
            pids = [*(pid for pid in pids if pid in own), *sorted(own)]
        elif any(entry.process.owner for entry in workload.processes):
            pids = [entry.process.pid for entry in workload.processes if entry.process.owner]
        return list(dict.fromkeys(pids))[:REPORTING_PIDS_MAX]

    def set_paces(self, paces: Mapping[tuple[str, str], Pace]) -> None:
        """Attach the latest measurements to the workloads."""
        self.paces = paces
        self._workloads = list(map(self._with_pace, self._workloads))

    def _with_pace(self, workload: Workload) -> Workload:
        pace = self.paces.get(workload.key)
        return workload if pace is workload.pace else replace(workload, pace=pace)

    def _update_pids(self, snapshot: Snapshot, running: Iterable[Job]) -> None:
        """Remember a job's process while a GPU reading shows it, which can be after its exit."""
        known = self._job_of_pid | {pid: job.id for job in running for pid in self._pids_of(job.id)}
        self._job_of_pid = {
            process.pid: known[process.pid]
            for gpu in snapshot.gpus
            if gpu.reading is not None
            for process in (*(gpu.reading.processes or ()), *gpu.reading.unlisted_processes)
            if process.pid in known
        }

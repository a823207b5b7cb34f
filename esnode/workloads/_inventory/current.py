"""Keeps the node's one list of workloads."""

from collections.abc import Callable, Iterable, Sequence

from esnode.readings.snapshot import Snapshot
from esnode.workloads._inventory.workloads import Workload, list_workloads
from esnode.workloads._model.ids import JobId
from esnode.workloads._model.job import Job


class Inventory:
    """Lists the workloads once per snapshot, and again if a job starts or ends in between."""

    def __init__(
        self, running: Callable[[], Sequence[Job]], pids_of: Callable[[JobId], Iterable[int]]
    ) -> None:
        self.scheduled: Callable[[Snapshot], Sequence[Workload]] = lambda snapshot: ()
        """Returns the jobs of the configured scheduler."""
        self._running = running
        self._pids_of = pids_of
        self._snapshot: Snapshot | None = None
        self._jobs: tuple[Sequence[Job], Sequence[Workload]] = ((), ())
        self._job_of_pid: dict[int, str] = {}
        self._workloads: Sequence[Workload] = ()

    def workloads(self, snapshot: Snapshot) -> Sequence[Workload]:
        """Return every holder of a GPU."""
        running = self._running()
        scheduled = self.scheduled(snapshot)
        if snapshot is not self._snapshot or (running, scheduled) != self._jobs:
            self._update_pids(snapshot, running)
            self._workloads = list_workloads(snapshot, running, scheduled, self._job_of_pid)
            self._snapshot = snapshot
            self._jobs = running, scheduled
        return self._workloads

    def _update_pids(self, snapshot: Snapshot, running: Iterable[Job]) -> None:
        """Remember a job's process while a GPU reading shows it, which can be after its exit."""
        known = self._job_of_pid | {pid: job.id for job in running for pid in self._pids_of(job.id)}
        self._job_of_pid = {
            process.pid: known[process.pid]
            for gpu in snapshot.gpus
            if gpu.reading is not None
            for process in gpu.reading.processes or ()
            if process.pid in known
        }

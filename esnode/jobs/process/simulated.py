"""Applies load to simulated GPUs while a job runs. Processes and supervision are real."""

import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

from esnode.drivers.base import DriverUnavailable
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.process.adapters import Adapter, AttemptStatus, JobAllocation


class SimulatedLoadTarget(Protocol):
    """The load interface of a simulated machine."""

    def set_load(
        self,
        gpu_uuid: str,
        ratio: float,
        kind: str = "compute",
        *,
        owner_pid: int | None = None,
        memory_bytes: int | None = None,
        sharers: tuple[tuple[int, int], ...] = (),
    ) -> None:
        """Replace a GPU's simulated load."""
        ...


class OnSimulatedGpus:
    """Wraps an adapter so that its jobs load simulated GPUs."""

    def __init__(self, adapter: Adapter, target: SimulatedLoadTarget) -> None:
        self._adapter = adapter
        self._hardware = target
        self._load_owners: dict[str, int | None] = {}
        """The pid whose load is on each GPU."""
        self._load_jobs: dict[str, JobId] = {}
        """The job that last loaded each GPU. A settling job must not clear its successor's load."""
        self._sharers: dict[str, dict[JobId, tuple[int, int]]] = {}
        """By GPU and shared job: the job's pid and memory."""
        self._sharing = threading.Lock()
        """Each job is polled in its own thread."""

    def prepare(self) -> None:
        """Delegate to the wrapped adapter."""
        self._adapter.prepare()

    def start(self, job: Job, given: JobAllocation) -> AttemptStatus:
        """Start the job and load its GPUs."""
        status = self._adapter.start(job, given)
        self._apply_load(job, status)
        return status

    def look(self, job: Job) -> AttemptStatus:
        """Poll the job and match its GPU load to its status."""
        status = self._adapter.look(job)
        self._apply_load(job, status)
        return status

    def groups_of(self, job: Job) -> tuple[Path, ...]:
        """Delegate to the wrapped adapter."""
        return self._adapter.groups_of(job)

    def group_parents(self) -> tuple[Path, ...]:
        """Delegate to the wrapped adapter."""
        return self._adapter.group_parents()

    def why_no_groups(self) -> str:
        """Delegate to the wrapped adapter."""
        return self._adapter.why_no_groups()

    def checkpoint(self, job: Job, **options: bool) -> None:
        """Delegate to the wrapped adapter."""
        self._adapter.checkpoint(job, **options)

    def is_saved(self, job: Job) -> bool:
        """Delegate to the wrapped adapter."""
        return self._adapter.is_saved(job)

    def abandon_stop(self, job: Job) -> None:
        """Delegate to the wrapped adapter."""
        self._adapter.abandon_stop(job)

    def saved_at_unix_seconds(self, job: Job) -> float | None:
        """Delegate to the wrapped adapter."""
        return self._adapter.saved_at_unix_seconds(job)

    def stop(self, job: Job) -> None:
        """Delegate to the wrapped adapter."""
        self._adapter.stop(job)

    def kill(self, job: Job) -> None:
        """Delegate to the wrapped adapter."""
        self._adapter.kill(job)

    def why_not_dead(self, job: Job) -> str:
        """Check for leftover processes, and clear the GPU load if there are none."""
        left = self._adapter.why_not_dead(job)
        if not left:
            self._clear_load(job)
        return left

    def sweep(self, owned: Mapping[JobId, int]) -> tuple[str, ...]:
        """Delegate to the wrapped adapter."""
        return self._adapter.sweep(owned)

    def clean(self, job: Job) -> None:
        """Clear the GPU load and clean up."""
        self._clear_load(job)
        self._adapter.clean(job)

    def _apply_load(self, job: Job, status: AttemptStatus) -> None:
        if not status.is_running or status.main_pid is None:
            self._clear_load(job)
            return
        assert job.spec is not None
        if job.shares_gpu:
            self._set_share(job, (status.main_pid, job.spec.gpu_memory_bytes))
            return
        memory = job.spec.gpu_memory_bytes or None
        for uuid in job.gpus:
            if self._load_owners.get(uuid) == status.main_pid:
                continue
            if self._set(uuid, 1.0, job.spec.load, owner_pid=status.main_pid, memory_bytes=memory):
                self._load_owners[uuid] = status.main_pid
                self._load_jobs[uuid] = job.id

    def _set_share(self, job: Job, process: tuple[int, int] | None) -> None:
        """Add or remove a shared job's process, and keep those of its neighbours."""
        assert job.spec is not None
        with self._sharing:
            for uuid in job.gpus:
                known = self._sharers.get(uuid)
                if process is None and job.id not in (known or ()) and uuid in self._load_jobs:
                    continue
                if known is not None and known.get(job.id) == process:
                    continue
                sharers = {
                    other: entry for other, entry in (known or {}).items() if other != job.id
                }
                if process is not None:
                    sharers[job.id] = process
                processes = tuple(sharers.values())
                try:
                    self._hardware.set_load(
                        uuid,
                        1.0 if processes else 0.0,
                        job.spec.load,
                        memory_bytes=sum(used for _, used in processes) or None,
                        sharers=processes,
                    )
                except DriverUnavailable, ValueError:
                    continue  # retried on the next poll
                self._sharers[uuid] = sharers
                self._load_jobs[uuid] = job.id

    def _clear_load(self, job: Job) -> None:
        if job.shares_gpu:
            self._set_share(job, None)
            return
        for uuid in job.gpus:
            if self._load_jobs.get(uuid, job.id) != job.id:
                continue
            is_clear = uuid in self._load_owners and self._load_owners[uuid] is None
            if not is_clear and self._set(uuid, 0.0, "compute"):
                self._load_owners[uuid] = None

    def _set(
        self,
        uuid: str,
        ratio: float,
        kind: str,
        *,
        owner_pid: int | None = None,
        memory_bytes: int | None = None,
    ) -> bool:
        try:
            self._hardware.set_load(
                uuid, ratio, kind, owner_pid=owner_pid, memory_bytes=memory_bytes
            )
        except DriverUnavailable, ValueError:
            return False  # retried on the next poll
        return True

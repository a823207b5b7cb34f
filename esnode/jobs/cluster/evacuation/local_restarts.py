"""Restarts a job on other GPUs of its own node, when its GPU is hot, failing or drained.

`evacuation` turns to this if no other node can take the job. The rule for which jobs may move, the
rate limits and the guardrails are those of a migration. Ownership does not change.
"""

from collections.abc import Collection
from typing import Protocol

import trio

from cluster.base.structs import replace
from cluster.migration.policy import DAY_SECONDS
from esnode.jobs.cluster.evacuation.evictions import EvictionRefused
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.outbound import BY, save_before_move, why_unsaved
from esnode.jobs.migration.outbound_manager import why_immovable
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.placement.decisions import JobActionPermit
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.rules.filters import fit
from esnode.jobs.placement.rules.machine import GpuCapacity, release
from esnode.model.job_states import LIVE_PHASES, Phase

POLL_SECONDS = 0.1
KILL_SECONDS = 120.0
"""Wait beyond the job's own timeouts, after which the reserved GPUs are released."""


class RestartAudit(Protocol):
    """The audit log."""

    async def record(self, permit: JobActionPermit, outcome: str, *, has_moved: bool) -> None:
        """Record the result of a restart."""


class LocalRestarts:
    """Reserves free GPUs for a running job, then checkpoints, stops and requeues the job."""

    def __init__(
        self, workloads: WorkloadManager, scheduler: LocalScheduler, audit: RestartAudit
    ) -> None:
        self._workloads = workloads
        self._scheduler = scheduler
        self._audit = audit
        self._history: list[tuple[JobId, float]] = []
        self.active: set[JobId] = set()

    def restart_times(self, job_id: JobId) -> list[float]:
        """Return the Unix times of the job's recent restarts, including failed ones."""
        since = self._workloads.unix_now() - DAY_SECONDS
        return [at for restarted, at in self._history if restarted == job_id and at > since]

    def may_restart(self, job: Job) -> bool:
        """Whether the job may move. A replicated server may not: it must serve without a gap."""
        is_replicated = job.spec is not None and job.spec.is_replicated
        return job.phase is Phase.RUNNING and not is_replicated and not why_immovable(job)

    def choose_gpus(self, job: Job, avoided: Collection[str]) -> tuple[GpuCapacity, ...]:
        """Return the GPUs on which the job could start now. Raises `EvictionRefused`."""
        return self._gpus_without(job, avoided, [job.id])

    def fits_now(self, job: Job, avoided: Collection[str]) -> bool:
        """Whether the job could start on other GPUs now."""
        return self._fits_without(job, avoided, [job.id])

    def could_fit(self, job: Job, avoided: Collection[str]) -> bool:
        """Whether the job could start on other GPUs once the node's other jobs have ended."""
        live = self._workloads.job_table.held(*LIVE_PHASES)
        return self._fits_without(job, avoided, [*(one.id for one in live), *self._scheduler.kept])

    def _fits_without(self, job: Job, avoided: Collection[str], ended: Collection[str]) -> bool:
        try:
            self._gpus_without(job, avoided, ended)
        except EvictionRefused:
            return False
        return True

    def _gpus_without(
        self, job: Job, avoided: Collection[str], ended: Collection[str]
    ) -> tuple[GpuCapacity, ...]:
        workloads = self._workloads
        if workloads.snapshot is None:
            raise EvictionRefused("this node has no telemetry yet")
        if not workloads.gate.is_open:
            raise EvictionRefused(f"job starts are blocked here: {workloads.gate.reason}")
        now = workloads.unix_now()
        machine = self._scheduler.machine(workloads.job_table, workloads.snapshot, now)
        machine = release(machine, ended)
        gpus = tuple(
            replace(gpu, is_taking_work=False) if gpu.uuid in avoided else gpu
            for gpu in machine.gpus
        )
        fitted = fit(self._scheduler.curves.request_of(job), replace(machine, gpus=gpus))
        if fitted.refusals or fitted.packing is None:
            reasons = "; ".join(refusal.line for refusal in fitted.refusals)
            raise EvictionRefused(f"it cannot restart on this node: {reasons}")
        return tuple(fitted.packing.gpus)

    def reserve(self, job: Job, gpus: Collection[GpuCapacity]) -> None:
        """Keep other jobs off the GPUs until `restart` ends, and count the restart."""
        now = self._workloads.unix_now()
        self._history = [entry for entry in self._history if now - entry[1] < DAY_SECONDS]
        self._history.append((job.id, now))
        # The local scheduler treats the GPUs of a job in `kept` as allocated.
        self._scheduler.kept[job.id] = replace(job, gpus=tuple(gpu.uuid for gpu in gpus))
        self._scheduler.rooms.pop(job.id, None)
        self.active.add(job.id)

    async def restart(self, job: Job, reason: str, permit: JobActionPermit) -> tuple[bool, str]:
        """Restart a job that has a reservation; return whether it stopped, and a description."""
        try:
            failure = await self._stop(job, reason)
            if not failure:
                self._scheduler.expect(job.id)  # first in the queue
        finally:
            self._scheduler.drop_place(job.id)
            self.active.discard(job.id)
            self._workloads.wake()
        description = f"not restarted: {failure}" if failure else "stopped to restart on this node"
        await self._audit.record(permit, description, has_moved=not failure)
        return not failure, description

    async def _stop(self, job: Job, reason: str) -> str:
        """End the job's attempt; return why that failed, or an empty string."""
        spec = job.spec
        assert spec is not None
        if self._phase(job) is Phase.RUNNING and not await save_before_move(
            self._workloads, job.id
        ):
            return why_unsaved(self._workloads, job.id)
        try:
            if self._phase(job) is Phase.RUNNING:  # a job may exit after it has saved
                await self._workloads.stop(job.id, StopPurpose.REQUEUE, by=BY, reason=reason)
        except JobRefused as refused:
            if self._phase(job) is not Phase.QUEUED:
                return str(refused)
        seconds = spec.drain_timeout_seconds + spec.checkpoint_timeout_seconds
        deadline = trio.current_time() + seconds + spec.stop_grace_seconds + KILL_SECONDS
        while self._phase(job) in (Phase.RUNNING, Phase.STOPPING):
            if trio.current_time() > deadline:
                return "the job has not stopped yet"
            await trio.sleep(POLL_SECONDS)
        return "" if self._phase(job) is Phase.QUEUED else "the job has ended or left the node"

    def _phase(self, job: Job) -> Phase:
        """Return the phase of the job's attempt; `QUEUED` once a later attempt has begun."""
        current = self._workloads.job_table.get(job.id)
        if current is None:
            return Phase.ENDED
        return current.phase if current.attempt == job.attempt else Phase.QUEUED

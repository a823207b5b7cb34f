"""Throttles preemptible jobs while a higher-priority job runs (preemption level L1).

The job's CPU weight is lowered under a renewable lease, and its GPUs get a smaller share of the
node's power. Both matter only under contention.

L1 is the mildest form of preemption: no job is stopped. A *lease* is a persisted record of the
change, which the executor reverts unless it is renewed, even after a crash.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

import trio

from esnode.base.beat import next_snapshot
from esnode.control.executor import ActionExecutor
from esnode.control.guardrails.leases import Lease, LeaseKind
from esnode.control.guardrails.types import (
    SHARING,
    ActionResult,
    Evidence,
    Execute,
    Proposal,
    Ticket,
)
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.jobs.placement.preemption import shown
from esnode.jobs.process.weights import CpuWeight, read_cpu_weight, read_weight, set_weight
from esnode.model.job_states import Phase

RULE = "less-weight"
WEIGHT_DIVISOR = 4
"""Divisor for a throttled job's weight."""
POLL_SECONDS = 2.0
LEASE_SECONDS = 120.0
RENEW_SECONDS = 60.0


class PriorityThrottler:
    """Lowers the CPU and power weights of lower-priority jobs."""

    def __init__(
        self,
        executor: ActionExecutor,
        work: WorkloadManager,
        *,
        share_power: Callable[[Mapping[str, int]], None],
    ) -> None:
        """`share_power` receives power weights by GPU; unlisted devices have weight 1."""
        self._executor = executor
        self._work = work
        self._share_power = share_power
        executor.restores[LeaseKind.CPU_WEIGHT] = restore_weight

    async def run(self) -> None:
        """Reconcile weights periodically until cancelled."""
        while True:
            await next_snapshot(POLL_SECONDS)
            await self.reconcile()

    async def reconcile(self) -> None:
        """Throttle jobs that run beside a higher-priority job, and restore the rest."""
        running = self._work.job_table.held(Phase.RUNNING)
        higher_job_of = {
            job.id: higher for job in running if (higher := _higher_priority_job(job, running))
        }
        lease_by_job = {_job_of(lease): lease for lease in self._leases()}
        for job in running:
            if job.id in higher_job_of and job.id not in lease_by_job:
                await self._throttle(job, higher_job_of[job.id])
        for job_id, lease in lease_by_job.items():
            if job_id not in higher_job_of:
                await self._executor.end_lease(
                    lease.id, f"no higher-priority job runs beside job {job_id}"
                )
            elif lease.until_seconds - self._executor.now < LEASE_SECONDS - RENEW_SECONDS:
                await self._renew(lease)
        self._update_power_weights(running)

    def _leases(self) -> tuple[Lease, ...]:
        return tuple(lease for lease in self._executor.leases.all if lease.feature == SHARING.name)

    async def _renew(self, lease: Lease) -> None:
        """Extend a lease, unless the controller cannot act: the lease then expires."""
        if not self._executor.why_cannot_act(SHARING.name):
            await self._executor.renew_lease(lease.id, self._executor.now + LEASE_SECONDS)

    def _update_power_weights(self, running: tuple[Job, ...]) -> None:
        """Give the GPUs of throttled jobs a lower power weight."""
        lowered = {_job_of(lease) for lease in self._leases()}
        weights: dict[str, int] = {}
        if lowered:
            for job in running:
                weights |= dict.fromkeys(job.gpus, 1 if job.id in lowered else WEIGHT_DIVISOR)
        self._share_power(weights)

    async def _throttle(self, job: Job, higher: Job) -> None:
        """Propose a lower CPU weight for the job, and apply it if that is authorized."""
        weight = await trio.to_thread.run_sync(read_cpu_weight, self._work.adapter.groups_of(job))
        if weight is None:
            return  # no cgroup CPU controller; the capability probe reports this
        lower_weight = max(weight.lowest, weight.value // WEIGHT_DIVISOR)
        if lower_weight >= weight.value:
            return
        verdict = await self._executor.authorize(_proposal(job, higher, weight, lower_weight))
        if isinstance(verdict, Execute):
            await self._apply_weight(job, weight, lower_weight, verdict.ticket)

    async def _apply_weight(
        self, job: Job, weight: CpuWeight, lower_weight: int, ticket: Ticket
    ) -> None:
        """Persist the lease first, so that the weight is restored even after a crash."""
        lease = Lease(
            id=ticket.id,
            feature=SHARING.name,
            kind=LeaseKind.CPU_WEIGHT,
            target=f"{job.id} {weight.path}",
            original=str(weight.value),
            changed=str(lower_weight),
            until_seconds=self._executor.now + LEASE_SECONDS,
        )
        if not await self._executor.start_lease(lease):
            await self._executor.record_result(
                ticket, ActionResult.FAILED, read_back="cannot persist the lease"
            )
            return
        error = await trio.to_thread.run_sync(set_weight, weight.path, lower_weight)
        if error:
            await self._executor.end_lease(lease.id, error)
        await self._executor.record_result(
            ticket,
            ActionResult.FAILED if error else ActionResult.DONE,
            read_back=error or f"{weight.path.name} is {lower_weight}, was {weight.value}",
            has_effect=not error,
        )


def _higher_priority_job(job: Job, running: tuple[Job, ...]) -> Job | None:
    """Return a running job of higher priority, if `job` is preemptible."""
    assert job.spec is not None
    if not job.spec.is_preemptible:
        return None
    priority = job.spec.priority
    return next((other for other in running if other.spec and other.spec.priority > priority), None)


def _proposal(job: Job, higher: Job, weight: CpuWeight, lower_weight: int) -> Proposal:
    assert job.spec is not None
    assert higher.spec is not None
    facts = (
        (f"priority of {higher.name}", higher.spec.priority, "job journal"),
        (f"priority of {job.name}", job.spec.priority, "job journal"),
        (weight.path.name, weight.value, str(weight.path.parent)),
    )
    return Proposal(
        feature=SHARING.name,
        rule=RULE,
        target=f"job {job.id}",
        action=f"lower {weight.path.name} from {weight.value} to {lower_weight} (L1)",
        evidence=tuple(
            Evidence(
                what=what,
                value=value,
                age_seconds=0.0,
                interval_seconds=POLL_SECONDS,
                source=source,
            )
            for what, value, source in facts
        ),
        expects=f"{shown(higher)} gets more CPU time and power under contention",
        about=(job.name,),  # `why` of the higher job would list every job beside it
    )


def _job_of(lease: Lease) -> str:
    job_id, _, _ = lease.target.partition(" ")
    return job_id


async def restore_weight(lease: Lease) -> bool:
    """Restore a CPU weight. Return True if it was restored or no longer needs to be."""
    _, _, file = lease.target.partition(" ")
    path = Path(file)
    current_weight = await trio.to_thread.run_sync(read_weight, path)
    if current_weight is None or str(current_weight) != lease.changed:
        return True  # the cgroup was removed or the weight was changed externally
    return not await trio.to_thread.run_sync(set_weight, path, int(lease.original))

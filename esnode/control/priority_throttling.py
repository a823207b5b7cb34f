"""The mildest step of making room: who may be preempted gets less beside who comes first.

Its own file because it takes nothing that has to be given back by hand: a smaller share of the
processors, lent for minutes and renewed while there is a reason, and a smaller share of the
machine's power while that is short. Both count only where somebody else wants more. It must not
know who is placed where.
Source: the requirements of preemption, L1; leases of the rules common to every actuator.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

import trio

from esnode.control.executor import Acting
from esnode.control.guardrails.leases import Lease, LeaseKind
from esnode.control.guardrails.types import SHARING, Do, Evidence, Proposal, Result, Ticket
from esnode.runtime.timer import sleep_to_beat
from esnode.workloads.job import Job, Phase
from esnode.workloads.manager import Workloads
from esnode.workloads.preemption import shown
from esnode.workloads.weights import CpuWeight, read_cpu_weight, read_weight, set_weight

RULE = "less-weight"
PART = 4
"""To what part of its weight it is set."""
LOOK_SECONDS = 2.0
LEASE_SECONDS = 120.0
RENEW_SECONDS = 60.0


class Sharing:
    """Whose share is lowered on this node."""

    def __init__(
        self,
        acting: Acting,
        work: Workloads,
        *,
        share_power: Callable[[Mapping[str, int]], None],
    ) -> None:
        """`share_power` takes the weights of GPUs in the machine's power; the rest weighs 1."""
        self._acting = acting
        self._work = work
        self._share_power = share_power
        acting.restores[LeaseKind.CPU_WEIGHT] = restore_weight

    async def run(self) -> None:
        """Look who runs beside whom, until cancelled."""
        while True:
            await sleep_to_beat(LOOK_SECONDS)
            await self.look()

    async def look(self) -> None:
        """Lower who has somebody of higher priority beside it; let the others go."""
        running = self._work.book.held(Phase.RUNNING)
        behind = {job.id: first for job in running if (first := _first_before(job, running))}
        held = {_job_of(lease): lease for lease in self._leases()}
        for job in running:
            if job.id in behind and job.id not in held:
                await self._lower(job, behind[job.id])
        for job_id, lease in held.items():
            if job_id not in behind:
                await self._acting.end(lease.id, f"nobody comes before job {job_id} any more")
            elif lease.until_seconds - self._acting.now < LEASE_SECONDS - RENEW_SECONDS:
                await self._renew(lease)
        self._weigh(running)

    def _leases(self) -> tuple[Lease, ...]:
        return tuple(one for one in self._acting.leases.all if one.feature == SHARING.name)

    async def _renew(self, lease: Lease) -> None:
        if not self._acting.rules_line(SHARING.name):
            await self._acting.renew(lease.id, self._acting.now + LEASE_SECONDS)

    def _weigh(self, running: tuple[Job, ...]) -> None:
        """The lowered jobs' GPUs weigh a part of what the others do, where power is short."""
        lowered = {_job_of(lease): None for lease in self._leases()}
        weights: dict[str, int] = {}
        if lowered:
            for job in running:
                weights |= dict.fromkeys(job.gpus, 1 if job.id in lowered else PART)
        self._share_power(weights)

    async def _lower(self, job: Job, first: Job) -> None:
        weight = await trio.to_thread.run_sync(
            read_cpu_weight, self._work.means.adapter.groups_of(job)
        )
        if weight is None:
            return  # no controller here: the abilities say so
        lower = max(weight.lowest, weight.value // PART)
        if lower >= weight.value:
            return
        verdict = await self._acting.judge(_proposal(job, first, weight, lower))
        if isinstance(verdict, Do):
            await self._do(job, weight, lower, verdict.ticket)

    async def _do(self, job: Job, weight: CpuWeight, lower: int, ticket: Ticket) -> None:
        lease = Lease(
            id=ticket.id,
            feature=SHARING.name,
            kind=LeaseKind.CPU_WEIGHT,
            target=f"{job.id} {weight.path}",
            original=str(weight.value),
            changed=str(lower),
            until_seconds=self._acting.now + LEASE_SECONDS,
        )
        if not await self._acting.lend(lease):
            await self._acting.done(ticket, Result.FAILED, read_back="the lease cannot be kept")
            return
        trouble = await trio.to_thread.run_sync(set_weight, weight.path, lower)
        if trouble:
            await self._acting.end(lease.id, trouble)
        await self._acting.done(
            ticket,
            Result.FAILED if trouble else Result.DONE,
            read_back=trouble or f"{weight.path.name} is {lower}, was {weight.value}",
            has_effect=not trouble,
        )


def _first_before(job: Job, running: tuple[Job, ...]) -> Job | None:
    """The first of those beside it that come before it; None where nobody does, or it may not."""
    assert job.spec is not None
    if not job.spec.is_preemptible:
        return None
    priority = job.spec.priority
    return next((one for one in running if one.spec and one.spec.priority > priority), None)


def _proposal(job: Job, first: Job, weight: CpuWeight, lower: int) -> Proposal:
    assert job.spec is not None
    assert first.spec is not None
    facts = (
        (f"priority of {first.name}", first.spec.priority, "journal of jobs"),
        (f"priority of {job.name}", job.spec.priority, "journal of jobs"),
        (weight.path.name, weight.value, str(weight.path.parent)),
    )
    return Proposal(
        feature=SHARING.name,
        rule=RULE,
        target=f"job {job.id}",
        action=f"lower its {weight.path.name} from {weight.value} to {lower} (L1)",
        evidence=tuple(
            Evidence(
                what=what,
                value=value,
                age_seconds=0.0,
                interval_seconds=LOOK_SECONDS,
                source=source,
            )
            for what, value, source in facts
        ),
        expects=f"{shown(first)} has its processors, and power, first while these are short",
        about=(first.id, job.name, first.name),
    )


def _job_of(lease: Lease) -> str:
    return lease.target.partition(" ")[0]


async def restore_weight(lease: Lease) -> bool:
    """Put a weight back; whether it is as it was, or no longer ours to put back."""
    path = Path(lease.target.partition(" ")[2])
    found = await trio.to_thread.run_sync(read_weight, path)
    if found is None or str(found) != lease.changed:
        return True  # the group is gone, or somebody else has set it since
    return not await trio.to_thread.run_sync(set_weight, path, int(lease.original))

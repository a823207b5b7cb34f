"""Preview a drain: where each job of a node would go, and which work would block the drain.

The node in question computes the plan, because only it has the job specifications. Nothing is
reserved or stopped, so a real drain can still be refused by a destination.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, NamedTuple

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.base.rows import FLAG, Row, array, text
from cluster.base.structs import dataclass, replace
from cluster.migration.messages import REASON
from esnode.base.inputs.errors import shortened_list
from esnode.federation.calls import Call
from esnode.federation.codecs import EMPTY_ROW, as_row, as_text
from esnode.federation.peers import PeerRequestFailed
from esnode.jobs.cluster.evacuation.evacuation import Evacuator
from esnode.jobs.cluster.evacuation.evictions import EvictionRefused
from esnode.jobs.cluster.queue.cluster_scheduler import ClusterScheduler
from esnode.jobs.cluster.queue.node_selection import could_run_on, rank
from esnode.jobs.inventory.holders import describe_holders
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.migration.outbound_manager import why_drain_waits
from esnode.jobs.migration.replicas import may_overlap, original_of
from esnode.jobs.model.job import Job
from esnode.jobs.placement.rules.filters import apply_allocation, fit
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.model.job_states import LIVE_PHASES, OWNED_PHASES, Phase
from esnode.model.readings.snapshot import Snapshot

if TYPE_CHECKING:
    from esnode.jobs.inventory.workloads import Workload

JOBS_MAX = 100
"""Jobs planned per node. Any further jobs are reported together, as blocked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainStep:
    """What a drain would do with one job, or with a GPU process that esnode does not manage."""

    job: Annotated[str, text()] = ""
    name: Annotated[str, text()]
    destination: Annotated[str, text()] = ""
    """Node name; empty if the work cannot move."""
    detail: Annotated[str, REASON]
    is_external: Annotated[bool, FLAG] = False
    """The step is a GPU that work outside esnode and its scheduler uses."""


class _Reply(NamedTuple):
    steps: Annotated[Sequence[DrainStep], array(Row(DrainStep))]


DRAIN_PLAN = Call("drain-plan", EMPTY_ROW, as_row(Row(_Reply, (1,))))
GPU_DRAIN_PLAN = Call("gpu-drain-plan/1", as_text(), DRAIN_PLAN.reply)
"""The request is the GPU's UUID."""

# In the functions below, `scheduled` plans the work of an external scheduler, if there is one.
SchedulerPlan = Callable[[], Awaitable[tuple[list[DrainStep], set[str]]]]
"""Returns the steps for Slurm jobs or pods, and the UUIDs of their GPUs."""


async def plan_drain(
    scheduler: ClusterScheduler, node: NodeId, scheduled: SchedulerPlan | None = None
) -> list[DrainStep]:
    """The drain plan of any node.

    Raises:
        PeerRequestFailed: the node does not answer or cannot compute a plan.
    """
    local_node = scheduler.peers.own()
    try:
        if local_node is not None and local_node.node_id == node:
            return await plan_local(scheduler, scheduled)
        return list((await DRAIN_PLAN.ask(scheduler.peers, node, None)).steps)
    except PeerFault as error:
        raise PeerRequestFailed(str(error)) from None


async def plan_gpu_drain(evacuator: Evacuator, node: NodeId, uuid: str) -> Sequence[DrainStep]:
    """The drain plan of one GPU of any node. Raises as `plan_drain`."""
    peers = evacuator.scheduler.peers
    local_node = peers.own()
    try:
        if local_node is not None and local_node.node_id == node:
            return (await answer_for_gpu(evacuator, uuid)).steps
        return (await GPU_DRAIN_PLAN.ask(peers, node, uuid)).steps
    except PeerFault as error:
        raise PeerRequestFailed(str(error)) from None


async def answer_for_gpu(evacuator: Evacuator, uuid: str) -> _Reply:
    """Return what a drain of one local GPU would do to each workload on it."""
    scheduler = evacuator.scheduler
    work = scheduler.work
    snapshot = _require_snapshot(work)
    # A drain of one GPU moves no Slurm job and no pod, so those count as other holders.
    used = {gpu for workload in work.inventory.workloads(snapshot) for gpu in workload.gpus}
    steps = _plan_external(work, snapshot, planned_gpus=used - {uuid})
    filled: dict[str, NodeCapacity] = {}
    avoided = {uuid}
    for job in work.job_table.held(*LIVE_PHASES):
        if uuid not in job.gpus:
            continue
        if step := await _plan_for_files(job):
            steps.append(step)
            continue
        step = await _plan_job(scheduler, job, filled)
        if not step.destination and evacuator.restarts and evacuator.may_restart_for_drain(job):
            with suppress(EvictionRefused):
                gpus = evacuator.restarts.choose_gpus(job, avoided)
                if not job.shares_gpu:
                    avoided.update(gpu.uuid for gpu in gpus)
                target = f"GPU {', '.join(str(gpu.index) for gpu in gpus)} of the same node"
                step = replace(step, destination=target, detail=effect_of_move(work, job))
        steps.append(step)
    return _Reply(steps)


async def answer_peer(scheduler: ClusterScheduler, scheduled: SchedulerPlan | None) -> _Reply:
    """Return this node's drain plan for a peer."""
    return _Reply(await plan_local(scheduler, scheduled))


async def plan_local(
    scheduler: ClusterScheduler, scheduled: SchedulerPlan | None
) -> list[DrainStep]:
    """Return what a drain would do to each workload of this node."""
    job_table = scheduler.work.job_table
    snapshot = _require_snapshot(scheduler.work)
    steps, planned_gpus = await scheduled() if scheduled else ([], set())
    steps += _plan_external(scheduler.work, snapshot, planned_gpus)
    jobs = [
        job
        for job in job_table.held(*OWNED_PHASES, Phase.HANDED)
        if original_of(job, job_table) is None
    ]
    jobs.sort(key=lambda job: (not job.is_live, job.id))
    filled: dict[str, NodeCapacity] = {}
    for job in jobs[:JOBS_MAX]:
        steps.append(await _plan_for_files(job) or await _plan_job(scheduler, job, filled))
    if len(jobs) > JOBS_MAX:
        detail = f"not checked; a dry run covers {JOBS_MAX} jobs per node"
        steps.append(DrainStep(name=f"{len(jobs) - JOBS_MAX} more jobs", detail=detail))
    return steps


def _require_snapshot(work: WorkloadManager) -> Snapshot:
    if work.snapshot is None or work.error:
        raise PeerFault(work.error or "the agent is still starting")
    return work.snapshot


def _plan_external(
    work: WorkloadManager, snapshot: Snapshot, planned_gpus: set[str]
) -> list[DrainStep]:
    """Return a step for each GPU whose holders no drain can move."""
    holders: dict[str, list[Workload]] = {gpu.uuid: [] for gpu in snapshot.gpus}
    for workload in work.inventory.workloads(snapshot):
        for uuid in workload.gpus:
            if not (workload.job or uuid in planned_gpus or work.others.is_remnant(workload, uuid)):
                holders.setdefault(uuid, []).append(workload)
    indices = {gpu.uuid: gpu.index for gpu in snapshot.gpus if gpu.index is not None}
    return [
        DrainStep(
            name=f"GPU {indices.get(uuid, uuid)}",
            detail=f"in use outside esnode: {describe_holders(workloads, uuid)}",
            is_external=True,
        )
        for uuid, workloads in holders.items()
        if workloads
    ]


async def _plan_for_files(job: Job) -> DrainStep | None:
    """Return the step of a job that stays, because it could not start again; else None."""
    reason = await why_drain_waits(job)
    return DrainStep(job=job.id, name=job.name, detail=reason) if reason else None


async def _plan_job(
    scheduler: ClusterScheduler, job: Job, filled: dict[str, NodeCapacity]
) -> DrainStep:
    """Choose a destination, and charge the job to it in `filled` so no GPU is counted twice."""
    if reason := scheduler.outbound.refusal_reason(job):
        return DrainStep(job=job.id, name=job.name, detail=reason)
    request = scheduler.curves.request_of(job)
    now = scheduler.unix_clock()
    # `gate_reason` says why a node accepts no job of this owner, so `filled` cannot supply it.
    machines = {
        machine.node: replace(filled.get(machine.node, machine), gate_reason=machine.gate_reason)
        for machine in await scheduler.destinations(job)
    }
    options = rank(request, None, list(machines.values()), now)
    if not options or options[0].score is None:
        if step := await _plan_wait(scheduler, job):
            return step
        reasons = "".join(f"; {option.name}: {option.reason}" for option in options[:3])
        return DrainStep(job=job.id, name=job.name, detail=f"no other node can run it{reasons}")
    best = machines[options[0].node]
    filled[best.node] = apply_allocation(request, best, fit(request, best), now)
    effect = effect_of_move(scheduler.work, job)
    return DrainStep(job=job.id, name=job.name, destination=best.shown, detail=effect)


async def _plan_wait(scheduler: ClusterScheduler, job: Job) -> DrainStep | None:
    """Plan a job for which no node has room now; None if no node could ever take it."""
    request = scheduler.curves.request_of(job)
    machines = await scheduler.all_capacities(job)
    able = sorted(machine.shown for machine in machines if could_run_on(request, machine))
    if not able:
        return None
    if job.phase is Phase.QUEUED:
        return DrainStep(job=job.id, name=job.name, destination=able[0], detail="still queued")
    detail = f"no other node can run it now; it would wait for room on {shortened_list(able)}"
    return DrainStep(job=job.id, name=job.name, detail=detail)


def effect_of_move(work: WorkloadManager, job: Job) -> str:
    """Say what a move to another node would do to a job's work."""
    loss = work.stop_loss(job)
    if loss is None:
        return "still queued"
    return "a replacement starts first" if may_overlap(job) else loss.effect

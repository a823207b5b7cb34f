"""Builds this node's `QueueReport` from its job table and its capacity."""

import hashlib
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from itertools import zip_longest

import msgspec

from cluster.base.structs import dataclass, replace
from cluster.migration.queue_rules import QueueRules
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.outcome import retry_in_seconds
from esnode.jobs.model.spec import JobSpec, stopping_seconds
from esnode.jobs.placement.leaving import LeavingClaim
from esnode.jobs.placement.machine import resource_request_of, user_of
from esnode.jobs.placement.rules.availability import availability_by_gpu
from esnode.jobs.placement.rules.filters import unsuitable
from esnode.jobs.placement.rules.machine import GpuCapacity, NodeCapacity
from esnode.jobs.placement.rules.queue_report import (
    GROUPS_MAX,
    LISTED_JOBS_MAX,
    RUNNING_MAX,
    USERS_MAX,
    Allocation,
    Group,
    QueueReport,
    SharedGpu,
    WaitingJob,
    report_text,
)
from esnode.jobs.placement.rules.queueing import RESERVING_SECONDS, effective_priority
from esnode.jobs.placement.rules.request import ResourceRequest
from esnode.jobs.placement.rules.sharing import jobs_per_gpu, left_bytes
from esnode.model.job_states import GpuAvailability, Phase

_MEMORY_STEP_BYTES = 64 * 1024**2
"""The room on a shared GPU is rounded down to this, so that the report rarely changes."""
_START_STEP_SECONDS = 30.0
"""An expected start is rounded down to this, so that the report does not change all the time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalGroup:
    """All queued jobs of one `Group`, oldest first."""

    key: str
    jobs: Sequence[Job]
    leaving: LeavingClaim | None = None
    """Set if the group is a running job that must leave its GPUs."""

    @property
    def spec(self) -> JobSpec:
        """The first job's spec, which stands for all in what they need."""
        spec = self.jobs[0].spec
        assert spec is not None
        return spec

    @property
    def user(self) -> str:
        """The jobs' user."""
        return user_of(self.jobs[0].owner)


def queue_age_key(job: Job) -> tuple[float, str]:
    """Sorts queued jobs, oldest first."""
    return job.requeued_unix_seconds or job.waits_since_unix_seconds, job.id


def _likeness(job: Job, *, is_handed_over: bool) -> tuple[object, ...]:
    spec = job.spec
    assert spec is not None
    return (
        (job.owner.uid, job.owner.user, spec.priority, spec.time_limit_seconds),
        (spec.gpu_count, spec.gpu_memory_bytes, spec.gpu_models, spec.minimum_watts),
        spec.is_gpu_shared,
        (spec.cpu_count, spec.memory_bytes, spec.workdir, spec.command[0]),
        (spec.nodes, spec.racks, spec.is_pinned, spec.patience_seconds, stopping_seconds(spec)),
        # A job that has run or moved has a checkpoint, a used time limit or a reason to stay.
        job.id if (job.from_node and not is_handed_over) or job.history.attempts else "",
    )


def group_jobs(
    queued: Iterable[Job], now: float, handed_over: Container[str] = ()
) -> list[LocalGroup]:
    """Group the jobs that wait for GPUs. Users alternate, so that a cut keeps each user's first."""
    alike: dict[tuple[object, ...], list[Job]] = {}
    for job in sorted(queued, key=queue_age_key):
        # A server's replacement is placed by its migration.
        if job.spec and job.spec.gpu_count and not job.replaces and not retry_in_seconds(job, now):
            likeness = _likeness(job, is_handed_over=job.id in handed_over)
            alike.setdefault(likeness, []).append(job)
    groups = [
        LocalGroup(key=hashlib.sha256(ascii(likeness).encode()).hexdigest()[:12], jobs=jobs)
        for likeness, jobs in alike.items()
    ]
    groups.sort(key=lambda group: -effective_priority(resource_request_of(group.jobs[0]), now))
    by_user: dict[str, list[LocalGroup]] = {}
    for group in groups:
        by_user.setdefault(group.user, []).append(group)
    return [group for row in zip_longest(*by_user.values()) for group in row if group]


def limited_request(request: ResourceRequest, user: str, rules: QueueRules) -> ResourceRequest:
    """Apply a priority limit to a job that was submitted before the limit was set."""
    highest = rules.limits_of(user).priority if rules.limits else None
    if highest is None or request.priority <= highest:
        return request
    return replace(request, priority=highest)


def describe_groups(
    groups: Sequence[LocalGroup],
    nodes_of: Callable[[LocalGroup], tuple[str, ...] | None],
    rules: QueueRules,
    now: float,
    gpus: Sequence[GpuCapacity] = (),
) -> tuple[Group, ...]:
    """Describe the first groups and their first jobs. `gpus` are this node's."""
    groups = groups[:GROUPS_MAX]
    described = []
    for group in groups:
        spec = group.spec
        requests = [
            limited_request(resource_request_of(job), group.user, rules)
            for job in group.jobs[: LISTED_JOBS_MAX // len(groups)]
        ]
        described.append(
            Group(
                key=group.key,
                user=group.user,
                name=report_text(spec.name),
                priority=requests[0].priority,
                gpu_count=spec.gpu_count,
                cpu_count=spec.cpu_count,
                memory_bytes=spec.memory_bytes,
                run_seconds=_seconds_left(group.jobs[0]),
                stop_seconds=stopping_seconds(spec) if spec.time_limit_seconds else None,
                shared_bytes=spec.gpu_memory_bytes if spec.is_gpu_shared else 0,
                jobs_per_gpu=jobs_per_gpu(spec.gpu_memory_bytes, gpus) if spec.is_gpu_shared else 1,
                nodes=nodes_of(group),
                is_leaving=group.leaving is not None,
                jobs=tuple(_describe_waiting(request, now) for request in requests),
                unlisted_count=len(group.jobs) - len(requests),
            )
        )
    return tuple(described)


def _describe_waiting(request: ResourceRequest, now: float) -> WaitingJob:
    return WaitingJob(
        job=request.job,
        since_seconds=max(0.0, request.waiting_since_seconds),
        aged_priority=effective_priority(request, now),
        has_waited_long=now - request.waiting_since_seconds >= RESERVING_SECONDS,
    )


def _seconds_left(job: Job) -> float | None:
    limit = job.spec.time_limit_seconds if job.spec else 0.0
    return max(0.0, limit - job.limit_used_seconds) if limit else None


def last_starts(jobs: Iterable[Job]) -> tuple[tuple[str, float], ...]:
    """Return when the latest GPU job of each recent user started."""
    by_owner: dict[Owner, float] = {}
    for job in jobs:
        if job.started_unix_seconds and job.spec and job.spec.gpu_count:
            by_owner[job.owner] = max(job.started_unix_seconds, by_owner.get(job.owner, 0.0))
    latest = sorted(by_owner.items(), key=lambda item: -item[1])
    return tuple((user_of(owner), seconds) for owner, seconds in latest[:USERS_MAX])


def describe_capacity(
    machine: NodeCapacity | None, placed: Collection[Job], now: float, *, is_open: bool
) -> QueueReport:
    """Describe a node's GPUs. `placed` are the jobs that have or are promised resources."""
    allocations = _allocations(placed, now)
    if machine is None or not is_open:
        return QueueReport(allocations=allocations)
    free_count = sum(
        gpu.state is GpuAvailability.FREE for gpu in availability_by_gpu(machine, None).values()
    )
    allocated_count = sum(bool(gpu.holders) and gpu.is_up for gpu in machine.gpus)
    promised_count = sum(
        job.spec.gpu_count for job in placed if job.spec and job.phase is Phase.QUEUED
    )
    without_gpus = [job.spec for job in placed if job.spec and not job.spec.gpu_count]
    cpus = machine.cpu_count
    memory = machine.memory_total_bytes
    return QueueReport(
        free_gpu_count=max(0, free_count - promised_count),
        gpu_count=free_count + allocated_count,
        cpu_count=cpus and max(0, cpus - sum(spec.cpu_count for spec in without_gpus)),
        memory_bytes=memory and max(0, memory - sum(spec.memory_bytes for spec in without_gpus)),
        allocations=allocations,
        shared_gpus=_shared_gpus(machine),
        # A job that is stopping or may be preempted frees its GPUs long before its limit.
        allows_backfill=not any(
            job.gpus and (job.is_preemptible or job.is_stopping) for job in machine.running
        ),
    )


def _allocations(placed: Collection[Job], now: float) -> tuple[Allocation, ...]:
    """Describe the jobs' GPUs. A shared GPU counts once for each user, until its last job ends."""
    described = [(job, allocation) for job in placed if (allocation := allocation_of(job, now))]
    ends: dict[tuple[str, ...], list[float | None]] = {}
    for job, allocation in described:
        if job.shares_gpu and job.gpus:
            ends.setdefault(job.gpus, []).append(allocation.ends_seconds)
    counted_uses = set()
    allocations = []
    for job, allocation in described:
        if job.gpus in ends:
            known = [seconds for seconds in ends[job.gpus] if seconds is not None]
            use = job.gpus, allocation.user
            allocation = msgspec.structs.replace(
                allocation,
                gpu_count=0 if use in counted_uses else 1,
                ends_seconds=max(known) if len(known) == len(ends[job.gpus]) else None,
            )
            counted_uses.add(use)
        allocations.append(allocation)
    allocations.sort(key=lambda allocation: not allocation.gpu_count)  # a cut keeps the counts
    return tuple(allocations[:RUNNING_MAX])


def _shared_gpus(machine: NodeCapacity) -> tuple[SharedGpu, ...]:
    """Describe the shared GPUs that take jobs, emptiest first."""
    any_gpu = ResourceRequest(job="", gpu_count=1)
    gpus = [
        SharedGpu(
            uuid=report_text(gpu.uuid),
            left_bytes=(left_bytes(gpu) or 0) // _MEMORY_STEP_BYTES * _MEMORY_STEP_BYTES,
            users=tuple(sorted({share.user for share in gpu.shares})),
            takes_one_user=gpu.takes_one_user,
        )
        for gpu in reversed(machine.gpus)
        if gpu.is_shared and not unsuitable(any_gpu, gpu)
    ]
    # A joining job breaks a tie by the lowest index, so the highest counts as the emptiest.
    return tuple(sorted(gpus, key=lambda gpu: -gpu.left_bytes))


def allocation_of(job: Job, now: float) -> Allocation | None:
    """Describe the GPUs that a job has or is about to get; None if it needs none."""
    if job.spec is None or not job.spec.gpu_count:
        return None
    started = job.started_unix_seconds if job.is_live else None
    seconds_left = _seconds_left(job)
    # A job on its way must not look unlimited, or a hold would leave the node for that moment.
    counted_from = started or now - now % _START_STEP_SECONDS
    return Allocation(
        job=job.id,
        user=user_of(job.owner),
        gpu_count=job.spec.gpu_count,
        started_seconds=started or 0.0,
        ends_seconds=None if seconds_left is None else counted_from + seconds_left,
        cpu_count=job.spec.cpu_count,
        memory_bytes=job.spec.memory_bytes,
    )

"""Turns the scheduler's preemption plans into stop requests and pending reasons.

A plan names *victims*, the running jobs that must yield, each with a *level*: L1 throttles the
victim, L4 checkpoints and stops it, and L6 stops it without a checkpoint.
"""

from cluster.base.structs import replace
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import StopPurpose
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.decisions import PreemptionRequest, PreemptionTarget
from esnode.jobs.placement.rules.decide import Preempt
from esnode.jobs.placement.rules.machine import GpuCapacity, NodeCapacity
from esnode.jobs.placement.rules.preemption import (
    PreemptionHistory,
    PreemptionPolicy,
    can_be_preempted,
)
from esnode.jobs.placement.rules.preemption_levels import STEP_OF

STOPPING_LEVELS = ("L4", "L6")
"""Levels that free a job's resources. Power capping and priority throttling already cover L1."""


def preemption_request_of(
    preempt: Preempt,
    job_table: JobTable,
    *,
    age_seconds: float | None,
    leaving_job: Job | None = None,
) -> PreemptionRequest | None:
    """Build the preemption request; None if the plan only throttles."""
    if any(victim.level not in STOPPING_LEVELS for victim in preempt.victims):
        return None
    waiting_job = leaving_job or job_table.get(JobId(preempt.job))
    assert waiting_job is not None
    targets = []
    for victim in preempt.victims:
        job = job_table.get(JobId(victim.job))
        assert job is not None
        assert job.spec is not None
        targets.append(
            PreemptionTarget(
                job=job.id,
                purpose=StopPurpose.REQUEUE if job.spec.may_run_again else StopPurpose.END,
                reason=f"preempted for {shown(waiting_job)}",
                promised_by_unix_seconds=victim.promised_at_seconds or 0.0,
                level=victim.level,
                owner=job.owner.user or str(job.owner.uid),
                priority=job.spec.priority,
                gpus=victim.gpus,
                lost_gpu_seconds=victim.lost_gpu_seconds,
                line=f"{shown(job)}: {STEP_OF[victim.level].line}",
            )
        )
    return PreemptionRequest(
        for_job=waiting_job.id,
        node=preempt.node,
        level=preempt.level,
        victims=tuple(targets),
        victims_shown=", ".join(shown(job_table.get(target.job), target.job) for target in targets),
        reading_age_seconds=age_seconds,
        leaving_job=leaving_job,
    )


def shown(job: Job | None, job_id: str = "") -> str:
    """Format a job's name and short id."""
    return job_id if job is None else f"{job.name} ({job.id[-8:]})"


def why_not_preempted(
    priority: int,
    machine: NodeCapacity,
    job_table: JobTable,
    history: PreemptionHistory,
    policy: PreemptionPolicy,
    now: float,
    why_off: str,
) -> tuple[str, ...]:
    """Explain why preemptible jobs of lower priority keep running while a job waits."""
    lines = []
    for running in machine.running:
        if not running.is_preemptible or running.is_stopping or running.priority >= priority:
            continue
        if history.is_immune(running, policy, now):
            reason = "it was preempted recently"
        elif not can_be_preempted(running, history, policy, now):
            reason = "it has neither `checkpoint.class: app` nor `idempotent: true`"
        elif not history.remaining_count(machine.node, policy, now):
            reason = f"the limit of {policy.preemptions_per_hour} preemptions per hour is reached"
        elif why_off:
            reason = why_off
        else:
            continue
        lines.append(
            f"{shown(job_table.get(JobId(running.job)), running.job)} is not preempted: {reason}"
        )
    return tuple(lines[:3])


def with_preemptible_gpus(
    machine: NodeCapacity, history: PreemptionHistory, policy: PreemptionPolicy, now: float
) -> NodeCapacity:
    """Mark the node's preemptible GPUs for peers; none once the hourly limit is reached."""
    if not history.remaining_count(machine.node, policy, now):
        return machine
    priorities = {
        job.job: max(job.priority, job.started_priority)
        for job in machine.running
        if can_be_preempted(job, history, policy, now)
    }

    def yields_above(gpu: GpuCapacity) -> int | None:
        """A shared GPU becomes free only if all of its jobs yield."""
        jobs = [job.job for job in machine.running if gpu.uuid in job.gpus]
        if not jobs or not priorities.keys() >= set(jobs):
            return None
        return max(priorities[job] for job in jobs)

    def marked(gpu: GpuCapacity) -> GpuCapacity:
        shares = (replace(share, yields_above=priorities.get(share.job)) for share in gpu.shares)
        return replace(gpu, yields_above=yields_above(gpu), shares=tuple(shares))

    return replace(machine, gpus=tuple(map(marked, machine.gpus)))

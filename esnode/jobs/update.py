"""Corrects the spec of a job that is not running. The job keeps its ID, log and checkpoint."""

from cluster.base.durable import StorageError
from cluster.base.structs import replace
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.time_limits import time_limit_text
from esnode.jobs.model.updates import discarded_step, updated_spec
from esnode.jobs.model.user_limits import why_over_limits, with_limited_defaults
from esnode.jobs.placement.machine import user_of
from esnode.jobs.stopping import check_readable
from esnode.model.job_states import Phase


async def update_job(
    work: WorkloadManager, job_id: JobId, changes: object, *, by: str, may_restart: bool
) -> Job:
    """Persist the changes, or none of them. Raises `JobRefused` or `SpecRefused`."""
    await work.check_usable()
    # Otherwise a pass could place the job by its old needs, and start it with the new ones.
    async with work.scheduling:
        try:
            await work.journal.rewrite_with(
                lambda: _updated(work, work.find(job_id), changes, may_restart=may_restart)
            )
        except StorageError as error:
            raise JobRefused(f"Job {job_id} was not updated: {error}") from None
    job = work.find(job_id)
    work.deps.notify("updated", job, f"by {by}")
    work.wake()
    return job


def _updated(work: WorkloadManager, job: Job, changes: object, *, may_restart: bool) -> Job:
    name = f"Job {job.name} ({job.id})"
    _check_idle(work, job, name)
    assert job.spec is not None
    limits = work.limits_of(job.owner)
    spec = updated_spec(job.spec, changes)
    spec = replace(spec, time_limit_seconds=with_limited_defaults(spec, limits).time_limit_seconds)
    # The priority cannot change here, so a limit that came after the submission does not count.
    if reason := why_over_limits(replace(spec, priority=0), user_of(job.owner), limits):
        raise JobRefused(f"{name} was not updated: {reason}")
    if job.phase is Phase.QUEUED and 0 < spec.time_limit_seconds <= job.limit_used_seconds:
        used = time_limit_text(job.limit_used_seconds)
        raise JobRefused(f"{name} has already run for {used}, so that limit would stop it.")
    if (step := discarded_step(job, spec)) is not None and not may_restart:
        raise JobRefused(
            f"{name} has a checkpoint at step {step}, but the training hook starts over after any "
            "change of the command. To accept that, add --restart. Other changes keep it."
        )
    return replace(job, spec=spec)


def _check_idle(work: WorkloadManager, job: Job, name: str) -> None:
    check_readable(job)
    if job.is_live:
        raise JobRefused(f"{name} is {job.phase}. First stop it with `esnode job stop {job.id}`.")
    if job.phase in (Phase.HANDED, Phase.GONE):
        raise JobRefused(f"{name} has moved to {job.to_name or job.to_node}. Try again.")
    if job.phase is not Phase.QUEUED and not job.is_resumable:
        raise JobRefused(f"{name} cannot start again, so it cannot be updated. Submit it again.")
    if job.unknown_fields_reason:
        raise JobRefused(f"{name} cannot be updated: {job.unknown_fields_reason}")
    if job.phase is Phase.QUEUED:
        work.check_not_moving(job)

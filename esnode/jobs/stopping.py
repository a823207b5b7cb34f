"""Builds journal records for stop and resume requests.

Call under the journal's write lock, since the job may have started after the request arrived.
"""

from cluster.base.structs import dataclass, replace
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import (
    Cancelled,
    Ended,
    Result,
    Resumed,
    StopPurpose,
    StopRequested,
)
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_scripts import HELD_FOR_CHANGE
from esnode.model.job_states import Phase


@dataclass(frozen=True, slots=True, kw_only=True)
class StopRequest:
    """A request to stop a job."""

    purpose: StopPurpose
    by: str
    reason: str
    promised_by_unix_seconds: float = 0.0
    """Target time for restarting a preempted job; 0 if none."""
    to_node: str = ""
    decision: str = ""


def check_readable(job: Job) -> None:
    """Raise `JobRefused` for a job whose state this release cannot know."""
    if job.phase is Phase.UNREADABLE:
        raise JobRefused(f"Job {job.id} cannot be changed: {job.reason}.")


def cancelled_unreadable(job: Job, order: StopRequest, now_unix_seconds: float) -> Job:
    """Return an unreadable job, whose processes were killed, as cancelled."""
    idle = replace(job, phase=Phase.QUEUED)
    table = JobTable()
    table.put(idle)
    cancelled = table.apply(stop_record(idle, order, now_unix_seconds))
    assert cancelled is not None
    return cancelled


def stop_record(
    job: Job, order: StopRequest, now_unix_seconds: float
) -> Ended | StopRequested | Cancelled:
    """Return the record for a stop; a queued job ends immediately. Raises `JobRefused`."""
    check_readable(job)
    if job.phase is Phase.QUEUED and order.purpose in (StopPurpose.REQUEUE, StopPurpose.MOVE):
        raise JobRefused(f"job {job.id} is queued already")
    if job.awaits_resume and order.purpose is StopPurpose.CANCEL:
        return Cancelled(
            job=job.id,
            epoch=job.came_epoch,
            at_unix_seconds=now_unix_seconds,
            cancel_reason=f"{order.reason} ({order.by})",
        )
    if not job.is_held:
        to = job.to_name or job.to_node
        if job.phase is Phase.GONE and to:
            raise JobRefused(f"job {job.id} has migrated to {to}: stop it there")
        if job.phase is Phase.ENDED:
            raise JobRefused(
                f"job {job.id} has ended: there is nothing to stop. To free its disk space, run "
                f"`esnode job cancel --delete-files {job.id}`"
            )
        where = f" to {to}" if to else ""
        raise JobRefused(f"job {job.id} is {job.phase}{where}: there is nothing to stop")
    if job.phase is Phase.QUEUED:
        return Ended(
            job=job.id,
            epoch=job.epoch,
            at_unix_seconds=now_unix_seconds,
            result=Result.STOPPED,
            reason=f"{order.reason} ({order.by})",
            is_final=order.purpose is StopPurpose.CANCEL,
        )

    # A requeue or a move must not override a stop that ends the job.
    if (
        order.purpose in (StopPurpose.MOVE, StopPurpose.REQUEUE)
        and job.stop is not None
        and job.stop.purpose is StopPurpose.END
    ):
        raise JobRefused(f"job {job.id} is being stopped by {job.stop.by}")
    is_interactive = job.spec is not None and job.spec.is_interactive
    if is_interactive and order.purpose in (StopPurpose.MOVE, StopPurpose.REQUEUE):
        raise JobRefused(f"job {job.id} is interactive, and cannot start again: stop or cancel it")
    if order.purpose is StopPurpose.MOVE and job.spec is not None and not job.spec.may_move:
        # The job was still queued when the migration was planned.
        raise JobRefused(
            f"job {job.id} has started and would lose its work: it has no checkpoint and "
            "is not idempotent"
        )
    return StopRequested(
        job=job.id,
        epoch=job.epoch,
        at_unix_seconds=now_unix_seconds,
        purpose=order.purpose,
        by=order.by,
        reason=order.reason,
        promised_by_unix_seconds=order.promised_by_unix_seconds,
        to_node=order.to_node,
        decision=order.decision,
        shutdown_monotonic_seconds=job.stop.shutdown_monotonic_seconds if job.stop else None,
    )


def _final_state(job: Job) -> str:
    if job.result is Result.SUCCEEDED:
        return "has succeeded"
    if job.result is Result.FAILED:
        return "failed too long ago, or had its files deleted,"
    return "was cancelled"


def resume_record(
    job: Job,
    by: str,
    now_unix_seconds: float,
    *,
    may_restart: bool,
    file_variables: dict[str, str] | None = None,
) -> Resumed:
    """Return the record that queues an ended job again.

    Raises:
        JobRefused: the job cannot be resumed, or would start over without `may_restart`.
    """
    check_readable(job)
    name = f"Job {job.name} ({job.id})"
    if job.phase is not Phase.ENDED:
        raise JobRefused(f"{name} is {job.phase}. Only a stopped or failed job can be resumed.")
    if job.spec is not None and job.spec.is_interactive:
        raise JobRefused(f"{name} was interactive and cannot be resumed. Submit it again.")
    if not job.is_resumable:
        raise JobRefused(f"{name} {_final_state(job)} and cannot be resumed. Submit it again.")
    assert job.spec is not None
    is_held_for_change = job.is_start_refused and HELD_FOR_CHANGE in job.reason
    has_run = job.history.attempts > is_held_for_change
    if has_run and not job.spec.may_run_again and not may_restart:
        raise JobRefused(
            f"{name} has no checkpoint and is not idempotent. To run its command again, use "
            "`esnode job resume --restart`."
        )
    return Resumed(
        job=job.id,
        epoch=job.epoch,
        at_unix_seconds=now_unix_seconds,
        reason=f"resumed by {by}",
        file_variables=file_variables,
    )

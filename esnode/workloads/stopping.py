"""What it means that somebody wants a job to end: one record, made from how the job is by then.

Pure. Its own file because the record has to follow from what is on disk when it is written, and not
from what was there when the order came: meanwhile the job may have been started. It must not know
how anything is stopped.
"""

from cluster.base.structs import dataclass
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.job import Job, Phase
from esnode.workloads.records import Ended, Purpose, Result, Resumed, StopAsked


@dataclass(frozen=True, slots=True, kw_only=True)
class StopOrder:
    """Somebody wants a job to end."""

    purpose: Purpose
    by: str
    reason: str
    promised_by_unix_seconds: float = 0.0
    """When it is to be on again, where it makes room; 0: no promise."""
    to_node: str = ""
    decision: str = ""


def stop_record(job: Job, order: StopOrder, now_unix_seconds: float) -> Ended | StopAsked:
    """What is to be kept; what is queued ends at once.

    Raises:
        JobRefused: it is not to be ended here.
    """
    if job.phase is Phase.QUEUED and order.purpose in (Purpose.REQUEUE, Purpose.MOVE):
        raise JobRefused(f"job {job.id} is queued already")
    if not job.is_held:
        to = job.to_name or job.to_node
        if job.phase is Phase.GONE and to:
            raise JobRefused(f"job {job.id} has gone to {to}: stop it there")
        if job.phase is Phase.ENDED:
            raise JobRefused(f"job {job.id} has ended: there is nothing to stop here")
        where = f" to {to}" if to else ""
        raise JobRefused(f"job {job.id} is {job.phase}{where}: there is nothing to stop here")
    if job.phase is Phase.QUEUED:
        return Ended(
            job=job.id,
            epoch=job.epoch,
            at_unix_seconds=now_unix_seconds,
            result=Result.STOPPED,
            reason=f"{order.reason} ({order.by})",
            is_final=order.purpose is Purpose.CANCEL,
        )
    if order.purpose is Purpose.MOVE and job.stop is not None and job.stop.purpose is Purpose.END:
        raise JobRefused(f"job {job.id} is being stopped by {job.stop.by}")
    if order.purpose is Purpose.MOVE and job.spec is not None and not job.spec.may_run_again:
        # It waited when somebody decided to move it, and was started since.
        raise JobRefused(f"job {job.id} runs by now, and would lose its work: it may not run again")
    return StopAsked(
        job=job.id,
        epoch=job.epoch,
        at_unix_seconds=now_unix_seconds,
        purpose=order.purpose,
        by=order.by,
        reason=order.reason,
        promised_by_unix_seconds=order.promised_by_unix_seconds,
        to_node=order.to_node,
        decision=order.decision,
    )


def resume_record(job: Job, by: str, now_unix_seconds: float, *, may_restart: bool) -> Resumed:
    """Return the record that queues an ended job again.

    Raises:
        JobRefused: the job cannot be resumed, or would start over without `may_restart`.
    """
    name = f"Job {job.name} ({job.id})"
    if job.phase is not Phase.ENDED:
        raise JobRefused(f"{name} is {job.phase}. Only a stopped or failed job can be resumed.")
    if not job.is_resumable:
        how = "has succeeded" if job.result is Result.SUCCEEDED else "was cancelled"
        raise JobRefused(f"{name} {how} and cannot be resumed. Submit it again.")
    assert job.spec is not None
    if job.attempt and not job.spec.may_run_again and not may_restart:
        raise JobRefused(
            f"{name} has no checkpoint and is not idempotent. To run its command again, use "
            "`esnode job resume --restart`."
        )
    return Resumed(
        job=job.id, epoch=job.epoch, at_unix_seconds=now_unix_seconds, reason=f"resumed by {by}"
    )

"""Decides whether a job whose exit is confirmed has ended or is requeued."""

from cluster.base.structs import dataclass
from esnode.workloads.job import Job
from esnode.workloads.records import AnyRecord, Ended, Result, Stopped, StopPurpose

MACHINE_RESTARTED = "the job's node rebooted"
SUPERVISOR_GONE = "the job's supervisor was killed"
NOT_SAVED = "progress lost: the job wrote no checkpoint before it stopped"
INCOMPLETE = "progress may be lost: the job failed or was killed while writing its checkpoint"
FAILED_SAVES = (NOT_SAVED, INCOMPLETE)
"""The losses that a job with `checkpoint.class: app` does not expect."""
NOT_STARTED = "the job had not started yet"
START_RETRY_SECONDS = 10.0
"""Retry delay after a temporary start failure."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointOutcome:
    """How an ended attempt responded to a checkpoint request."""

    caused_exit: bool
    """The job may have exited because of the checkpoint signal, so exit code 0 is no success."""
    is_saved: bool
    is_incomplete: bool = False
    """The job began to save, then failed or was killed."""
    unsaved_seconds: float | None = None
    """Time from the attempt's last save to its end; None if it never saved."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptEnd:
    """The confirmed end of an attempt."""

    reason: str
    is_own: bool
    """The job exited by itself, so its exit code determines the result."""
    is_refused: bool = False
    """The start failed permanently."""
    has_run: bool = True
    """False only if the attempt certainly never started."""
    is_fenced: bool = False
    """Another node owns a later epoch."""
    has_saved: bool = True
    """False if a requested checkpoint timed out."""
    exit_code: int | None = None
    exit_signal: int | None = None
    energy_joules: float | None = None
    tokens: float | None = None
    checkpoint: CheckpointOutcome | None = None
    is_time_up: bool = False


def attempt_end_record(job: Job, end: AttemptEnd, *, now_unix_seconds: float) -> AnyRecord:
    """Build the journal record for an ended attempt."""
    result = _result(job, end)
    loss = _progress_lost(job, end, result)
    if result is None:
        return Stopped(
            job=job.id,
            epoch=job.epoch,
            at_unix_seconds=now_unix_seconds,
            reason=_joined(end.reason if job.stop is None else job.stop.reason, loss),
            progress_lost=loss,
            not_before_unix_seconds=now_unix_seconds
            + (0.0 if end.has_run else START_RETRY_SECONDS),
            promised_by_unix_seconds=0.0 if job.stop is None else job.stop.promised_by_unix_seconds,
            energy_joules=end.energy_joules,
            tokens=end.tokens,
        )
    return Ended(
        job=job.id,
        epoch=job.epoch,
        at_unix_seconds=now_unix_seconds,
        result=result,
        reason=_joined(_why_over(job, end), loss),
        progress_lost=loss,
        is_final=end.is_fenced,
        is_start_refused=end.is_refused and job.stop is None,
        exit_code=end.exit_code,
        exit_signal=end.exit_signal,
        energy_joules=end.energy_joules,
        tokens=end.tokens,
    )


def _result(job: Job, end: AttemptEnd) -> Result | None:
    """Return the job's result; None if it is requeued."""
    stop = job.stop
    if end.is_fenced:
        return Result.STOPPED
    if end.is_refused:
        return Result.FAILED
    if end.is_own and end.exit_code == 0:
        return Result.SUCCEEDED  # even if a stop was requested
    if stop is not None and stop.purpose in (StopPurpose.REQUEUE, StopPurpose.MOVE):
        return None
    if stop is not None or end.is_time_up:
        return Result.STOPPED
    if end.is_own:
        return Result.FAILED
    if not end.has_run:
        return None
    return None if may_restart_after_interruption(job) else Result.INTERRUPTED


def retry_in_seconds(job: Job, now_unix_seconds: float) -> float:
    """Return the remaining retry delay; a backward clock step never extends it."""
    left = job.not_before_unix_seconds - now_unix_seconds
    return left if 0.0 < left <= START_RETRY_SECONDS else 0.0


def may_restart_after_interruption(job: Job) -> bool:
    """Return whether an interrupted job is restarted."""
    assert job.spec is not None
    return job.spec.may_run_again or job.spec.restart_policy != "never"


def _why_over(job: Job, end: AttemptEnd) -> str:
    if job.stop is None or (end.is_own and end.exit_code == 0):
        return end.reason
    by = f" ({job.stop.by})" if job.stop.by else ""
    return f"{job.stop.reason}{by}"


def _progress_lost(job: Job, end: AttemptEnd, result: Result | None) -> str:
    """Describe the work that the next attempt must repeat; empty if there is none."""
    assert job.spec is not None
    is_finished = result in (Result.SUCCEEDED, Result.FAILED) or job.is_cancelled or end.is_fenced
    if is_finished or not end.has_run:
        return ""
    outcome = end.checkpoint
    if outcome is None and not end.has_saved:
        return NOT_SAVED
    if job.spec.checkpoint != "app":
        restarts = result is None and job.spec.adapter != "engine"
        return "progress lost: the job has no checkpoint and starts over" if restarts else ""
    if outcome is None:
        was_killed = job.stop is None or end.reason in (MACHINE_RESTARTED, SUPERVISOR_GONE)
        return "progress lost: all work since the last checkpoint" if was_killed else ""
    if outcome.is_saved:
        return ""
    if outcome.is_incomplete:
        return INCOMPLETE
    if outcome.unsaved_seconds is None:
        return NOT_SAVED
    return f"progress lost: {outcome.unsaved_seconds:,.1f} s of work since the last checkpoint"


def _joined(reason: str, loss: str) -> str:
    return f"{reason}; {loss}" if loss else reason

"""Decides whether a job whose exit is confirmed has ended or is requeued. No I/O.

An *attempt* is one run of a job on one node. An exit is the job's *own* if no stop signal,
checkpoint signal or reboot caused it.

Invariant: only the job's own exit with code 0 is a success, and only if the kernel has killed none
of its processes for lack of memory. An attempt that has run is repeated only after a stop that
asked for that, or if the spec allows a restart after an interruption or a failure.
"""

from cluster.base.structs import dataclass, replace
from esnode.base.oom import OOM_WARNING
from esnode.jobs.model.checkpoint_evidence import (
    CheckpointEvidence,
    TrainingProgress,
    describe_training,
)
from esnode.jobs.model.crashes import CRASHES_MAX, HELD_AFTER_CRASHES, has_progressed
from esnode.jobs.model.gpu_use import GpuUseTotals
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import (
    AnyRecord,
    Ended,
    Result,
    Stopped,
    StopPurpose,
    StopRequested,
)
from esnode.jobs.model.resume_verdict import resume_verdict
from esnode.jobs.model.stored_scripts import HELD_FOR_CHANGE

MACHINE_RESTARTED = "the job's node rebooted"
SHUT_DOWN = "the job's node shut down"
BY_SHUTDOWN = "node shutdown"
"""The requester of a stop that no user or controller has asked for. No user name has a space."""
SUPERVISOR_GONE = "the job's supervisor was killed"
_KILLED = (MACHINE_RESTARTED, SUPERVISOR_GONE)
NOT_SAVED = "progress lost: the job wrote no checkpoint before it stopped"
INCOMPLETE = "progress may be lost: the job failed or was killed while writing its checkpoint"
FAILED_SAVES = (NOT_SAVED, INCOMPLETE)
"""The losses that a job with `checkpoint.class: app` does not expect."""
RESUME_UNKNOWN = "saved when it was last stopped; only --instrument can confirm a resume"
UNFINISHED_TRAINING = (
    "a training did not finish, and its checkpoint is kept; `esnode job resume` continues it"
)
KILLED_TRAINING = "a training was killed before it had finished; `esnode job resume` runs it again"
NOT_STARTED = "the job had not started yet"
START_RETRY_SECONDS = 10.0
"""Retry delay after a temporary start failure, and before one of a job's `retries`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointOutcome:
    """How an ended attempt responded to a checkpoint request."""

    caused_exit: bool
    """The job may have exited because of the checkpoint signal, so exit code 0 is no success."""
    is_saved: bool
    is_incomplete: bool = False
    """The job began to save, then failed or was killed."""
    unsaved_seconds: float | None = None
    """Time from the attempt's last written file to its end; None if it wrote none."""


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
    gpu_use: GpuUseTotals | None = None
    gpu_fault: str = ""
    """Names the attempt's GPUs that were lost or faulty at its end."""
    checkpoint: CheckpointOutcome | None = None
    is_time_up: bool = False
    training: TrainingProgress | None = None
    has_unfinished_training: bool = False
    """The training hook has a checkpoint of a training that it did not see end."""
    has_killed_training: bool = False
    """One of the attempt's processes has vanished inside a training call."""
    warning: str = ""
    """Added to the reason of a job that has ended."""
    run_seconds: float | None = None
    exited_unix_seconds: float | None = None
    exited_monotonic_seconds: float | None = None
    has_ever_saved: bool = False
    """The attempt wrote a checkpoint at some time."""
    has_oom_kill: bool = False
    """The kernel's OOM killer ended one of the attempt's processes."""
    is_oom_cause: bool = False
    """`reason` names that kill as the cause of the exit."""
    may_survive_oom_kill: bool = False
    """An agent before 0.12.0 started the attempt, so its exit code 0 is a success all the same."""
    abandoned: str = ""
    """Describes the processes that were stopped because the command had exited."""
    edit_note: str = ""
    """Names the kept files that changed while the job ran, or says that those are unknown."""


def is_requeued(job: Job, end: AttemptEnd) -> bool:
    """Whether the job may run again, here or on another node, without a user's request."""
    return _result(*_adjust_for_shutdown(job, end)) is None


def attempt_end_record(job: Job, end: AttemptEnd, *, now_unix_seconds: float) -> AnyRecord:
    """Build the journal record for an ended attempt."""
    job, end = _adjust_for_shutdown(job, end)
    result = _result(job, end)
    loss = _progress_lost(job, end, result)
    evidence = _evidence(job, end)
    has_oom_kill = end.has_oom_kill or job.has_oom_kill
    if result is None:
        is_retry = end.is_own and job.stop is None
        delay_seconds = 0.0 if end.has_run and not is_retry else START_RETRY_SECONDS
        reason = end.reason if job.stop is None else job.stop.reason
        if is_retry:
            assert job.spec is not None
            reason += f"; queued again, with {job.spec.retries - 1} of its retries left"
        is_continued = job.spec is not None and job.spec.checkpoint == "app" and not is_retry
        return Stopped(
            job=job.id,
            epoch=job.epoch,
            at_unix_seconds=now_unix_seconds,
            reason=_joined(_joined(reason, loss), end.edit_note),
            is_retry=is_retry,
            progress_lost=loss,
            checkpoint=evidence,
            not_before_unix_seconds=now_unix_seconds + delay_seconds,
            promised_by_unix_seconds=0.0 if job.stop is None else job.stop.promised_by_unix_seconds,
            energy_joules=end.energy_joules,
            tokens=end.tokens,
            gpu_use=end.gpu_use,
            keeps_place=job.stop is None and end.has_run,
            run_seconds=end.run_seconds if end.has_run else 0.0,
            exited_unix_seconds=end.exited_unix_seconds,
            crashes=_crashes(job, end),
            # Without a checkpoint, the next attempt repeats the killed process's work.
            has_oom_kill=has_oom_kill and is_continued,
        )
    reason = _joined(_end_reason(job, end), loss)
    if has_oom_kill and not (end.is_oom_cause and job.stop is None):  # a stop has its own reason
        reason = _joined(reason, OOM_WARNING)
    if result in (Result.FAILED, Result.INTERRUPTED):
        reason = _joined(reason, end.gpu_fault)
    if result is Result.SUCCEEDED and end.has_unfinished_training:
        reason = _joined(reason, UNFINISHED_TRAINING)
    return Ended(
        job=job.id,
        epoch=job.epoch,
        at_unix_seconds=now_unix_seconds,
        result=result,
        reason=_joined(_joined(_joined(reason, end.abandoned), end.edit_note), end.warning),
        has_oom_kill=has_oom_kill,
        progress_lost=loss,
        checkpoint=evidence,
        is_final=end.is_fenced,
        is_start_refused=end.is_refused and job.stop is None,
        exit_code=end.exit_code,
        exit_signal=end.exit_signal,
        energy_joules=end.energy_joules,
        tokens=end.tokens,
        gpu_use=end.gpu_use,
        exited_unix_seconds=end.exited_unix_seconds,
        run_seconds=end.run_seconds if end.has_run else 0.0,
    )


def shutdown_record(job: Job, now_unix_seconds: float, monotonic_seconds: float) -> StopRequested:
    """Return the stop of a live job at a shutdown. A stop in progress keeps its purpose."""
    stop = job.stop or StopRequested(
        job=job.id,
        epoch=job.epoch,
        at_unix_seconds=now_unix_seconds,
        purpose=StopPurpose.REQUEUE if may_restart_after_interruption(job) else StopPurpose.END,
        by=BY_SHUTDOWN,
        reason=SHUT_DOWN,
    )
    if stop.shutdown_monotonic_seconds is not None:
        return stop
    return replace(stop, shutdown_monotonic_seconds=monotonic_seconds)


def _adjust_for_shutdown(job: Job, end: AttemptEnd) -> tuple[Job, AttemptEnd]:
    """Return the job and the attempt's end, corrected for a shutdown of the node.

    An attempt that was still running when the shutdown began counts as interrupted, even if it then
    exited by itself (`is_own`). An earlier exit stays the job's own.
    """
    stop = job.stop
    if stop is None or stop.shutdown_monotonic_seconds is None:
        return job, end
    exited = end.exited_monotonic_seconds
    is_earlier = end.is_own and exited is not None and exited <= stop.shutdown_monotonic_seconds
    if not (is_earlier or end.is_refused):
        end = replace(end, is_own=False)
    if stop.by != BY_SHUTDOWN:
        return job, end
    keeps_reason = end.is_own or end.is_time_up or end.is_fenced or end.reason in _KILLED
    if not keeps_reason:
        end = replace(end, reason=SHUT_DOWN)
    # Nobody asked for this stop, so the attempt is judged as an interruption.
    return replace(job, stop=None), end


def _result(job: Job, end: AttemptEnd) -> Result | None:
    """Return the job's result; None if it is requeued.

    The first match wins. `is_own` means that the job exited by itself, and `is_fenced` that a newer
    run of the job has taken over.
    """
    stop = job.stop
    if end.is_fenced:
        return Result.STOPPED
    if end.is_refused:
        return Result.STOPPED if HELD_FOR_CHANGE in end.reason else Result.FAILED
    if end.is_own and end.exit_code == 0:
        has_lost_work = (end.has_oom_kill or job.has_oom_kill) and not end.may_survive_oom_kill
        if has_lost_work or end.has_killed_training:
            return Result.FAILED
        return Result.SUCCEEDED  # even if a stop was requested
    if stop is not None and stop.purpose in (StopPurpose.REQUEUE, StopPurpose.MOVE):
        return None
    if stop is not None or end.is_time_up:
        return Result.STOPPED
    if end.is_own:
        return None if job.spec is not None and job.spec.retries else Result.FAILED
    # The start failed for a temporary reason, so a retry repeats no work.
    if not end.has_run:
        return None
    is_restarted = may_restart_after_interruption(job) and not _is_held(job, end)
    return None if is_restarted else Result.INTERRUPTED


def _crashes(job: Job, end: AttemptEnd) -> int:
    """Return the job's crashes since its last progress, including this attempt."""
    assert job.spec is not None
    if has_progressed(job.spec, has_saved=end.has_ever_saved, run_seconds=end.run_seconds):
        return 0
    # A crash while the job is being stopped, as for a migration, is not the job's ordinary work.
    return job.crashes_count + (job.stop is None and end.reason in _KILLED)


def _is_held(job: Job, end: AttemptEnd) -> bool:
    return end.reason in _KILLED and _crashes(job, end) >= CRASHES_MAX


def retry_in_seconds(job: Job, now_unix_seconds: float) -> float:
    """Return the remaining retry delay; a backward clock step never extends it."""
    left = job.not_before_unix_seconds - now_unix_seconds
    return left if 0.0 < left <= START_RETRY_SECONDS else 0.0


def may_restart_after_interruption(job: Job) -> bool:
    """Return whether an interrupted job is restarted."""
    assert job.spec is not None
    return job.spec.may_move or job.spec.restart_policy != "never"


def _end_reason(job: Job, end: AttemptEnd) -> str:
    if job.stop is None and _is_held(job, end):
        return _joined(end.reason, HELD_AFTER_CRASHES)
    if end.is_own and end.exit_code == 0 and end.has_killed_training:
        return f"{end.reason}, but {KILLED_TRAINING}"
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
    training = end.training

    if training and not training.problem and training.verdict == "starts_over":
        return "progress lost: the training hook cannot resume this job, so it starts over"

    # The training hook's count of unsaved steps is the best evidence.
    if training and training.unsaved_steps is not None and not (outcome and outcome.is_saved):
        loss = _steps_lost(training)
        return loss and _joined(loss, training.failure)
    if outcome is None and not end.has_saved:
        return NOT_SAVED
    if job.spec.checkpoint != "app":
        restarts = result is None and job.spec.adapter != "engine"
        return "progress lost: the job has no checkpoint and starts over" if restarts else ""

    # The job saves checkpoints. `outcome` is None if no result of a checkpoint request is known.
    if outcome is None:
        was_killed = job.stop is None or end.reason in _KILLED
        return "progress lost: all work since the last checkpoint" if was_killed else ""
    if outcome.is_saved:
        return ""
    if outcome.is_incomplete:
        return INCOMPLETE
    if outcome.unsaved_seconds is None:
        return NOT_SAVED
    verdict = resume_verdict(job.spec, None, None, saves_on_request=False)
    if verdict.outcome == "starts_over":
        continuation = "it starts over unless it resumes by itself"
    else:
        continuation = "it resumes from its last checkpoint, with its --resume-args"
    return (
        "progress lost: the job did not save when it was stopped; its last file was written "
        f"{outcome.unsaved_seconds:,.1f} s earlier, and {continuation}"
    )


def _steps_lost(training: TrainingProgress) -> str:
    """The hook's count lags by about a second, so the loss is a lower bound."""
    if not training.unsaved_steps and not training.is_training:
        return ""
    if training.saved_step is None:
        return NOT_SAVED
    return (
        f"progress lost: the steps since the checkpoint at step {training.saved_step} "
        f"(at least {training.unsaved_steps})"
    )


def _evidence(job: Job, end: AttemptEnd) -> CheckpointEvidence | None:
    """Return what is known of the job's checkpoint after this attempt; None if nothing changed."""
    assert job.spec is not None
    if job.spec.checkpoint != "app" or not end.has_run:
        return None
    earlier = job.checkpoint or CheckpointEvidence()
    evidence = earlier
    if end.checkpoint is not None:
        is_saved = end.checkpoint.is_saved
        summary = RESUME_UNKNOWN if is_saved else ""
        evidence = replace(evidence, has_saved_on_request=is_saved, summary=summary)
    if not job.spec.is_instrumented:
        return evidence

    # The attempt is over, whatever the hook's last status says.
    training = end.training and replace(end.training, is_training=False)
    evidence = replace(evidence, summary=describe_training(earlier, training))
    if training is not None and training.saved_step is not None:
        evidence = replace(evidence, saved_step=training.saved_step)
    if training is None or (training.step is None and not training.problem):
        return evidence  # the attempt did not reach its training loop, and changed nothing
    verdict = None if training.problem else training.verdict
    return replace(
        evidence, verdict=verdict, verdict_reason=training.verdict_reason if verdict else ""
    )


def _joined(reason: str, loss: str) -> str:
    return f"{reason}; {loss}" if loss else reason

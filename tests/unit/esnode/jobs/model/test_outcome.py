"""When a job's process ends, esnode decides whether the job has succeeded, failed or is requeued.

Tests that decision, the reason shown, and how much progress is reported as lost.
"""

import pytest

from cluster.base.structs import replace
from esnode.jobs.model.checkpoint_evidence import TrainingProgress
from esnode.jobs.model.job import Job
from esnode.jobs.model.outcome import (
    MACHINE_RESTARTED,
    NOT_SAVED,
    SHUT_DOWN,
    START_RETRY_SECONDS,
    AttemptEnd,
    CheckpointOutcome,
    attempt_end_record,
    is_requeued,
    retry_in_seconds,
    shutdown_record,
)
from esnode.jobs.model.records import Ended, Result, StopPurpose
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB, NOW, SPEC, stop_asked

SUCCESS = AttemptEnd(reason="exit 0", is_own=True, exit_code=0)
FAILURE = AttemptEnd(reason="exit 1", is_own=True, exit_code=1)
TERMINATED = AttemptEnd(reason="terminated", is_own=False, exit_code=0)
REBOOTED = AttemptEnd(reason=MACHINE_RESTARTED, is_own=False)
TIME_UP = AttemptEnd(reason="time limit", is_own=False, is_time_up=True)
FENCED = AttemptEnd(reason="fenced", is_own=False, is_fenced=True)
REFUSED = AttemptEnd(reason="no such program", is_own=False, is_refused=True, has_run=False)
NEVER_STARTED = AttemptEnd(reason="no memory", is_own=False, has_run=False)
SAVED = CheckpointOutcome(caused_exit=True, is_saved=True)
UNSAVED = CheckpointOutcome(caused_exit=True, is_saved=False)
SHUTDOWN_SECONDS = 100.0
STARTS_OVER = "progress lost: the job has no checkpoint and starts over"
SINCE_CHECKPOINT = "progress lost: all work since the last checkpoint"


def running(purpose: StopPurpose | None = None, **spec) -> Job:
    stop = None if purpose is None else stop_asked(purpose=purpose)
    return Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=replace(SPEC, **spec), stop=stop)


def at_shutdown(job: Job) -> Job:
    return replace(job, stop=shutdown_record(job, NOW, SHUTDOWN_SECONDS))


def record_of(job: Job, end: AttemptEnd):
    return attempt_end_record(job, end, now_unix_seconds=NOW)


def result_of(job: Job, end: AttemptEnd) -> Result | None:
    """Return the job's result, or None if the job is requeued."""
    record = record_of(job, end)
    assert is_requeued(job, end) is not isinstance(record, Ended)
    return record.result if isinstance(record, Ended) else None


@pytest.mark.parametrize(
    ("purpose", "end", "result"),
    [
        (None, SUCCESS, Result.SUCCEEDED),
        (None, FAILURE, Result.FAILED),
        (None, REBOOTED, Result.INTERRUPTED),
        (None, TIME_UP, Result.STOPPED),
        (None, REFUSED, Result.FAILED),
        (None, NEVER_STARTED, None),
        (StopPurpose.CANCEL, SUCCESS, Result.SUCCEEDED),
        (StopPurpose.CANCEL, FAILURE, Result.STOPPED),
        (StopPurpose.CANCEL, TERMINATED, Result.STOPPED),
        (StopPurpose.REQUEUE, SUCCESS, Result.SUCCEEDED),
        (StopPurpose.REQUEUE, TERMINATED, None),
        (StopPurpose.MOVE, FAILURE, None),
        (StopPurpose.MOVE, FENCED, Result.STOPPED),
    ],
)
def test_only_an_exit_with_code_0_of_the_jobs_own_accord_is_a_success(purpose, end, result):
    assert result_of(running(purpose, restart_policy="never"), end) is result


def test_restart_policy_requeues_an_interrupted_job_that_cannot_migrate():
    job = running(restart_policy="on-failure")

    assert not job.spec.may_move
    assert result_of(job, REBOOTED) is None


@pytest.mark.parametrize(("end", "reason"), [(SUCCESS, "exit 0"), (FAILURE, "enough (alice)")])
def test_stop_is_the_reason_unless_the_job_succeeded(end, reason):
    assert record_of(running(StopPurpose.CANCEL), end).reason == reason


@pytest.mark.parametrize(
    ("purpose", "end", "keeps_place"),
    [(None, REBOOTED, True), (None, NEVER_STARTED, False), (StopPurpose.REQUEUE, REBOOTED, False)],
)
def test_only_an_interrupted_job_keeps_its_place_in_the_queue(purpose, end, keeps_place):
    assert record_of(running(purpose, checkpoint="app"), end).keeps_place is keeps_place


@pytest.mark.parametrize(
    ("end", "result", "reason"),
    [
        (replace(SUCCESS, exited_monotonic_seconds=SHUTDOWN_SECONDS), Result.SUCCEEDED, "exit 0"),
        (replace(FAILURE, exited_monotonic_seconds=99.0), Result.FAILED, "exit 1"),
        (replace(SUCCESS, exited_monotonic_seconds=101.0), Result.INTERRUPTED, SHUT_DOWN),
        (SUCCESS, Result.INTERRUPTED, SHUT_DOWN),
        (replace(TERMINATED, exited_monotonic_seconds=99.0), Result.INTERRUPTED, SHUT_DOWN),
        (REBOOTED, Result.INTERRUPTED, MACHINE_RESTARTED),
        (TIME_UP, Result.STOPPED, "time limit"),
        (FENCED, Result.STOPPED, "fenced"),
        (replace(REFUSED, is_own=True), Result.FAILED, "no such program"),
    ],
)
def test_shutdown_interrupts_only_the_attempts_that_outlast_its_start(end, result, reason):
    record = record_of(at_shutdown(running(restart_policy="never")), end)

    assert (record.result, record.reason) == (result, reason)


def test_shutdown_does_not_undo_a_cancellation():
    job = at_shutdown(running(StopPurpose.CANCEL, checkpoint="app"))

    assert result_of(job, TERMINATED) is Result.STOPPED


@pytest.mark.parametrize(
    ("job", "end", "loss"),
    [
        (running(StopPurpose.REQUEUE), TERMINATED, STARTS_OVER),
        (running(StopPurpose.END), TERMINATED, ""),
        (running(checkpoint="app"), FENCED, ""),
        (running(checkpoint="app"), replace(TIME_UP, has_saved=False), NOT_SAVED),
        (running(checkpoint="app"), replace(TIME_UP, has_saved=False, checkpoint=SAVED), ""),
        (running(checkpoint="app"), replace(TIME_UP, checkpoint=UNSAVED), NOT_SAVED),
        (running(checkpoint="app"), TIME_UP, SINCE_CHECKPOINT),
        (running(StopPurpose.REQUEUE, checkpoint="app"), REBOOTED, SINCE_CHECKPOINT),
        (running(StopPurpose.REQUEUE, checkpoint="app"), TERMINATED, ""),
        (running(StopPurpose.CANCEL, checkpoint="app"), REBOOTED, ""),
    ],
)
def test_progress_is_lost_only_if_another_attempt_must_repeat_it(job, end, loss):
    assert record_of(job, end).progress_lost == loss


@pytest.mark.parametrize(
    ("step", "is_training", "is_lost"), [(10, False, False), (10, True, True), (12, False, True)]
)
def test_job_inside_its_training_loop_may_be_beyond_the_last_reported_step(
    step, is_training, is_lost
):
    training = TrainingProgress(step=step, saved_step=10, is_training=is_training)
    job = running(checkpoint="app", is_instrumented=True)

    record = record_of(job, replace(REBOOTED, training=training))

    assert bool(record.progress_lost) is is_lost
    assert record.checkpoint.summary == "last saved at step 10"


def test_instrumented_job_without_a_report_has_saved_nothing():
    record = record_of(running(checkpoint="app", is_instrumented=True), REBOOTED)

    assert "has saved nothing" in record.checkpoint.summary


@pytest.mark.parametrize(
    ("left_seconds", "delay_seconds"),
    [(-1, 0), (3, 3), (START_RETRY_SECONDS, START_RETRY_SECONDS), (START_RETRY_SECONDS + 1, 0)],
)
def test_backward_clock_step_does_not_extend_the_retry_delay(left_seconds, delay_seconds):
    job = replace(running(), not_before_unix_seconds=NOW + left_seconds)

    assert retry_in_seconds(job, NOW) == delay_seconds


@pytest.mark.parametrize(("end", "delay"), [(REBOOTED, 0), (NEVER_STARTED, START_RETRY_SECONDS)])
def test_only_a_failed_start_delays_the_next_attempt(end, delay):
    assert record_of(running(checkpoint="app"), end).not_before_unix_seconds == NOW + delay


@pytest.mark.parametrize(("purpose", "is_refused"), [(None, True), (StopPurpose.CANCEL, False)])
def test_cancelled_job_is_not_recorded_as_refused(purpose, is_refused):
    assert record_of(running(purpose), REFUSED).is_start_refused is is_refused


def test_failed_save_names_the_lost_steps_and_the_error():
    training = TrainingProgress(step=12, saved_step=10, failure="the disk is full")
    end = replace(TIME_UP, training=training, checkpoint=UNSAVED)

    loss = record_of(running(checkpoint="app"), end).progress_lost

    assert loss.endswith("at step 10 (at least 2); the disk is full")


def test_job_without_checkpoints_gets_no_evidence_of_one():
    assert record_of(running(), REBOOTED).checkpoint is None


@pytest.mark.parametrize(
    ("training", "loss"),
    [
        (TrainingProgress(problem="the loop is not supported"), SINCE_CHECKPOINT),
        (TrainingProgress(step=10, saved_step=10, failure="an earlier save failed"), ""),
        (
            TrainingProgress(step=10, saved_step=10, verdict="starts_over"),
            "progress lost: the training hook cannot resume this job, so it starts over",
        ),
    ],
)
def test_hook_decides_the_loss_only_if_it_counts_steps(training, loss):
    end = replace(REBOOTED, training=training)

    assert record_of(running(checkpoint="app"), end).progress_lost == loss


@pytest.mark.parametrize(
    ("end", "purpose", "crashes"),
    [(REBOOTED, None, 1), (REBOOTED, StopPurpose.REQUEUE, 0), (TERMINATED, None, 0)],
)
def test_only_a_crash_in_ordinary_work_counts_against_a_job(end, purpose, crashes):
    """A reboot of its node counts as a crash of a job only if esnode was not already stopping the
    job.

    Repeated crashes put a job on hold, and a job must not be blamed for a fault during its
    migration.
    """
    job = running(purpose, restart_policy="on-failure")

    assert record_of(job, end).crashes == crashes

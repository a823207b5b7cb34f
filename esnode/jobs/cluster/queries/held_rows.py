"""The rows of the jobs whose node does not answer, from their backups. No I/O."""

from cluster.base.structs import replace
from esnode.jobs.cluster.queries.listing_wire import ListedJob
from esnode.jobs.cluster.recovery.backups import JobBackup
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.job_states import JobState, Phase
from esnode.model.uncoded_text import limit_reason


def has_ended(held: HeldBackup) -> bool:
    """Whether the job of a backup has ended, and only an operator or its user can restart it."""
    return held.is_cancelled or held.backup.stopped_state in (JobState.STOPPED, JobState.FAILED)


def _cancelled_job(held: HeldBackup) -> ListedJob:
    """Return the row of a job that an operator cancelled after its node's removal."""
    return replace(
        _unreachable_job(held, is_removed=False, is_slow=False, was_running=False),
        phase=Phase.ENDED.value,
        state=JobState.STOPPED.value,
        is_cancelled=True,
        why="the node was removed, and the job was then cancelled",
        coded_why=Why.of(WhyCode.CANCELLED),
        stopped_state="",
        last_state="",
        backup=None,
    )


def held_job(
    held: HeldBackup, *, is_removed: bool = False, is_slow: bool = False, was_running: bool = False
) -> ListedJob:
    """Return the row of a job whose node does not answer, and of which only a backup is known.

    `is_slow` means that the node is not declared failed, and `was_running` that its last listing
    showed the job as running.
    """
    if held.is_cancelled:
        return _cancelled_job(held)
    return _unreachable_job(held, is_removed=is_removed, is_slow=is_slow, was_running=was_running)


def _unreachable_job(
    held: HeldBackup, *, is_removed: bool, is_slow: bool, was_running: bool
) -> ListedJob:
    backup = held.backup
    is_unprotected = not held.has_spec or bool(held.refusal)
    advice = _held_advice(held, is_unprotected=is_unprotected, is_removed=is_removed)
    if is_slow:
        advice = "its node has not answered in time, but is not declared failed; try again"
    last_state = _last_state(backup)
    if was_running and last_state == JobState.QUEUED:
        last_state = JobState.RUNNING.value
    reason = backup.stopped_reason
    story = f"{last_state} ({reason})" if reason not in ("", last_state) else last_state
    return ListedJob(
        job=backup.job,
        epoch=backup.epoch,
        phase=JobState.HELD.value,
        state=JobState.HELD.value,
        name=backup.name,
        user=backup.user or str(backup.uid),
        priority=backup.priority,
        gpu_count=backup.gpu_count,
        submitted_unix_seconds=backup.submitted_unix_seconds,
        started_unix_seconds=None,
        ended_unix_seconds=backup.ended_unix_seconds,
        why=f"last known state: {story}; {advice}" if last_state else advice,
        coded_why=limit_reason(reason) or Why.of(WhyCode.NODE_UNREACHABLE),
        last_state=last_state,
        stopped_state=backup.stopped_state,
        backup={"is_unprotected": is_unprotected, "advice": advice},
    )


def _last_state(backup: JobBackup) -> str:
    """Return the job's state when its backup was sent; empty if the backup does not show it."""
    if backup.stopped_state:
        return backup.stopped_state
    if backup.running_unix_seconds is not None:
        return JobState.RUNNING.value
    return "" if backup.attempts else JobState.QUEUED.value


def _held_advice(held: HeldBackup, *, is_unprotected: bool, is_removed: bool) -> str:
    """Say what to do about a job whose node is down. Only a removed node's can be cancelled."""
    backup = held.backup
    cancel = f"esnode job cancel {backup.job}"
    if is_unprotected:
        reason = held.refusal_text if held.refusal else backup.unprotected_reason
        # Cancel first, or a holder that comes back could let a recovery start a second copy.
        steps = f"{cancel}, then" if is_removed else "recover the node, cancel this job, and"
        return (
            f"unprotected: {reason}; if the node is off for good: {steps} submit it to another node"
        )
    node = backup.node_name or backup.node[:8]
    advice = f"if the node is off for good: esnode cluster recover {node} --powered-off"
    if is_removed:
        advice += f"; if that has failed: {cancel}"
    return advice

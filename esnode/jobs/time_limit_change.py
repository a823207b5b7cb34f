"""Changes the time limit of a queued or running job."""

import math
from collections.abc import Sequence
from contextlib import suppress

import trio

from cluster.base.durable import StorageError
from cluster.base.structs import replace
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.records import TimeLimitChanged
from esnode.jobs.model.spec import JobSpec, stopping_seconds
from esnode.jobs.model.time_limits import LIMIT_SECONDS_MAX, time_limit_text
from esnode.jobs.model.user_limits import why_time_refused
from esnode.jobs.placement.machine import user_of
from esnode.jobs.placement.rules.queue_report import Group
from esnode.jobs.process.launch import has_older_supervisor, write_time_limit
from esnode.model.job_states import Phase


async def change_time_limit(
    work: WorkloadManager, job_id: JobId, seconds: float, *, is_added: bool
) -> None:
    """Set or extend a limit; persisted when this returns. 0 sets none. Raises `JobRefused`."""
    await work.check_usable()
    waiting = await work.deps.cluster.fetch_peer_groups() if work.find(job_id).is_live else ()
    # Otherwise a pass could backfill the job by its old limit, and start it with the new one.
    async with work.scheduling:
        job = work.find(job_id)
        if job.spec is None or job.phase not in (Phase.QUEUED, Phase.RUNNING):
            raise JobRefused(
                f"Job {job.name} is neither queued nor running; see `esnode jobs --all`."
            )
        old_seconds = job.spec.time_limit_seconds
        if is_added and not old_seconds:
            raise JobRefused(f"Job {job.name} has no time limit to extend. Omit the + to set one.")
        spec = replace(job.spec, time_limit_seconds=seconds + (old_seconds if is_added else 0.0))
        is_longer = (spec.time_limit_seconds or math.inf) > (old_seconds or math.inf)
        if is_longer:
            _check_extension(work, job, spec, waiting)
        elif 0 < spec.time_limit_seconds <= (used_seconds := work.used_seconds(job)):
            raise JobRefused(
                f"Job {job.name} has already run for {time_limit_text(used_seconds)}, so that "
                "limit would stop it. To add time, write it with a plus sign, as in +2h."
            )
        try:
            await _persist(work, job, spec, is_longer=is_longer)
        except (OSError, StorageError, InvalidJobTransition) as error:
            raise JobRefused(f"The time limit of job {job.name} was not changed: {error}") from None


def _check_extension(
    work: WorkloadManager, job: Job, spec: JobSpec, waiting: Sequence[Group]
) -> None:
    seconds = spec.time_limit_seconds
    if seconds > LIMIT_SECONDS_MAX:
        raise JobRefused("That limit is more than ten years; write `unlimited` instead.")
    if reason := why_time_refused(seconds, user_of(job.owner), work.limits_of(job.owner)):
        raise JobRefused(reason)
    if job.phase is Phase.QUEUED:
        # Such a job has left the order, and may have been given held GPUs.
        if job.from_node and spec.gpu_count and work.standing_of(job) is None:
            raise JobRefused(f"Job {job.name} is about to start. Try again in a moment.")
    elif passed := work.deps.scheduler.first_passed_by(
        job, waiting, work.job_table, work.snapshot, work.unix_now()
    ):
        needed_at, holder = passed
        longest = work.used_seconds(job) + needed_at - work.unix_now() - stopping_seconds(spec)
        if not 0 < seconds <= longest:
            assert job.spec is not None
            longest = max(longest // 60 * 60, job.spec.time_limit_seconds)
            raise JobRefused(
                f"Job {job.name} started ahead of {holder.name} of {holder.user}, which waits for "
                f"its GPUs. Its limit can be at most {time_limit_text(longest)}."
            )


async def _persist(work: WorkloadManager, job: Job, spec: JobSpec, *, is_longer: bool) -> None:
    """Write so that, after a crash, the supervisor never has a shorter limit than the journal."""
    folder = work.folder_of(job.id)

    def make_records() -> list[TimeLimitChanged]:
        work.check_not_moving(work.find(job.id))
        record = TimeLimitChanged(
            job=job.id,
            epoch=job.came_epoch,
            at_unix_seconds=work.unix_now(),
            time_limit_seconds=spec.time_limit_seconds,
        )
        return [record]

    work.check_not_moving(job)
    if job.is_live and is_longer:
        if await trio.to_thread.run_sync(has_older_supervisor, folder, job):
            raise JobRefused(
                f"Job {job.name} started before esnode was upgraded, so its limit can rise only "
                "after its next start."
            )
        await trio.to_thread.run_sync(write_time_limit, folder, job, spec)
    await work.journal.add_made(make_records)
    if job.is_live and not is_longer:
        with suppress(OSError):  # the agent enforces the limit too
            await trio.to_thread.run_sync(write_time_limit, folder, job, spec)

"""Condenses this node's rows of `esnode jobs` into the digest behind its rack's verdict."""

from collections.abc import Iterable, Iterator

from cluster.base.structs import replace
from cluster.status.work import NamedJob, WorkDigest, add_work
from esnode.jobs.cluster.queries.listing_wire import ListedJob
from esnode.jobs.inventory.capping import is_power_capped
from esnode.model.readings.clock_causes import HARDWARE_CAUSES
from esnode.model.readings.snapshot import Snapshot

_OTHER_WORK = "other GPU work"
_START_UP_SECONDS = 10.0
"""A job starts under its idle node's low cap, which the rack raises within this time."""


def work_digest(jobs: Iterable[ListedJob]) -> WorkDigest:
    """Return the digest of running jobs that have their usage."""
    return add_work(map(_digest, jobs))


def without_start_up_speed(job: ListedJob, now_unix_seconds: float) -> ListedJob:
    """Keep the slowdown of a job's first seconds out of the headlines."""
    started = job.started_unix_seconds
    is_new = started is not None and 0 <= now_unix_seconds - started < _START_UP_SECONDS
    return replace(job, speed_percent=None) if is_new else job


def unlisted_work(snapshot: Snapshot, jobs: Iterable[ListedJob]) -> Iterator[ListedJob]:
    """Yield one row for the capped GPUs that belong to no job, if there are any.

    A budget also slows programs that users start by hand, which `esnode jobs` does not list.
    """
    held = {uuid for job in jobs for uuid in job.gpu_uuids}
    capped = tuple(
        gpu.uuid
        for gpu in snapshot.gpus
        if gpu.uuid not in held and gpu.reading and is_power_capped(gpu.reading)
    )
    if capped:
        yield ListedJob(
            job=_OTHER_WORK,
            epoch=1,
            phase="running",
            state="running",
            name=_OTHER_WORK,
            user="",
            priority=None,
            gpu_count=len(capped),
            submitted_unix_seconds=None,
            started_unix_seconds=None,
            ended_unix_seconds=None,
            why="",
            gpu_uuids=capped,
        )


def _digest(job: ListedJob) -> WorkDigest:
    named = NamedJob(name=job.name or job.job, user=job.user)
    is_capped = job.speed_percent is not None and job.speed_percent < 100
    cause = job.slowest_gpu.cause if job.slowest_gpu else ""
    is_throttled = cause in HARDWARE_CAUSES
    # No speed curve covers a hardware slowdown, so the clock stands in for the speed.
    speed_percent = job.throttled_clock_percent if is_throttled else job.speed_percent
    is_slow = speed_percent is not None and speed_percent < 100
    return WorkDigest(
        capped_job_count=int(is_capped),
        lowest_speed_percent=speed_percent if is_slow else None,
        is_speed_measured=job.is_speed_measured,
        slowest_job=named if is_slow else None,
        limited_by=cause if is_throttled else job.limited_by,
        throttled_job_count=int(is_throttled),
        unused_gpu_count=job.unused_gpu_count or 0,
        longest_unused_seconds=job.unused_seconds or None,
        longest_unused_job=named if job.unused_seconds else None,
    )

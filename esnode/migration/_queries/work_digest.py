"""Condenses this node's rows of `esnode jobs` into the digest behind its rack's verdict."""

from collections.abc import Iterable

from cluster.rack._work import NamedJob, WorkDigest, add_work
from esnode.migration._queries.listing_wire import ListedJob
from esnode.readings._clock_causes import HARDWARE_CAUSES


def work_digest(jobs: Iterable[ListedJob]) -> WorkDigest:
    """Return the digest of running jobs that have their usage."""
    return add_work(map(_digest, jobs))


def _digest(job: ListedJob) -> WorkDigest:
    named = NamedJob(name=job.name or job.job, user=job.user)
    is_capped = job.speed_percent is not None and job.speed_percent < 100
    is_throttled = job.slowest_gpu is not None and job.slowest_gpu.cause in HARDWARE_CAUSES
    return WorkDigest(
        capped_job_count=int(is_capped),
        lowest_speed_percent=job.speed_percent if is_capped else None,
        is_speed_measured=job.is_speed_measured,
        slowest_job=named if is_capped else None,
        limited_by=job.limited_by,
        throttled_job_count=int(is_throttled),
        unused_gpu_count=job.unused_gpu_count or 0,
        longest_unused_seconds=job.unused_seconds or None,
        longest_unused_job=named if job.unused_seconds else None,
    )

"""When a node will have the GPUs for a waiting job, and which jobs may use them until then."""

import math
from collections.abc import Iterable, Sequence

import msgspec

from esnode.jobs.placement.rules.queue_report import Allocation, Group, QueueReport

BACKFILL_MARGIN_SECONDS = 30.0
"""Covers the move to the node, the start, and a small difference between the nodes' clocks."""
_UNLIMITED_SECONDS_MIN = 1800.0
"""The least time for which a job without a limit is expected to keep running."""


def freed_at(jobs: Iterable[Allocation], gpu_count: int) -> float:
    """Return when time limits free this many of the jobs' GPUs; infinity if they do not."""
    ends = sorted((job.ends_seconds, job.gpu_count) for job in jobs if job.ends_seconds is not None)
    for seconds, count in ends:
        gpu_count -= count
        if gpu_count <= 0:
            return seconds
    return math.inf


def expected_wait_seconds(jobs: Sequence[Allocation], gpu_count: int, now: float) -> float:
    """Estimate how long the jobs take to free this many GPUs.

    A job without a limit is expected to run as long again as it has run. Such times add up,
    because every further job may be the one that runs for days.
    """
    expected = [job for job in jobs if job.ends_seconds is not None]
    unlimited = [job for job in jobs if job.ends_seconds is None]
    ends_at = now
    for job in sorted(unlimited, key=lambda job: -(job.started_seconds or now)):
        ends_at += max(_UNLIMITED_SECONDS_MIN, now - (job.started_seconds or now))
        expected.append(msgspec.structs.replace(job, ends_seconds=ends_at))
    return freed_at(expected, gpu_count) - now


def ends_before(group: Group, needed_at: float, now: float) -> bool:
    """Whether a job that starts now is certain to have left its GPUs by then."""
    if group.run_seconds is None or group.stop_seconds is None:
        return False
    return now + BACKFILL_MARGIN_SECONDS + group.run_seconds + group.stop_seconds <= needed_at


def first_passed(
    job: Allocation, node: str, report: QueueReport, waiting: Iterable[Group]
) -> tuple[float, Group] | None:
    """Return the first larger job that a running job has passed, and when that needs the node.

    No record says which jobs were backfilled, so this covers every job that may have been.
    """
    passed = [
        (freed_at(report.allocations, group.gpu_count - report.free_gpu_count), group)
        for group in waiting
        if group.jobs[0].since_seconds <= job.started_seconds
        and group.gpu_count <= report.gpu_count
        and (group.nodes is None or node in group.nodes)
        and _is_larger(group, job)
    ]
    others = [other for other in report.allocations if other.job != job.job]
    dependent = [
        (needed_at, group)
        for needed_at, group in passed
        if freed_at(others, group.gpu_count - report.free_gpu_count) > needed_at
    ]
    return min(dependent, key=lambda entry: entry[0], default=None)


def _is_larger(group: Group, job: Allocation) -> bool:
    return (
        group.gpu_count > job.gpu_count
        or group.cpu_count > job.cpu_count
        or group.memory_bytes > job.memory_bytes
    )

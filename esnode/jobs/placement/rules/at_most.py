"""Decides which jobs with `at_most` may take part in the queue's order. Every node computes this.

A user's running jobs with that field are counted first. The waiting ones follow, and each is
*admitted* and counted if the count is still below its own `at_most`. Jobs that already have
resources reserved go first, and then the others by priority and age. A job that no node can run
goes last, or it would keep its user's other jobs waiting for ever.
"""

from collections import Counter
from collections.abc import Iterable

from esnode.jobs.placement.rules.queue_report import LimitedJob


def admitted_jobs(jobs: Iterable[LimitedJob]) -> list[LimitedJob]:
    """Return the running and the admitted jobs, in order. Two nodes may list a job that moves."""
    counts: Counter[str] = Counter()
    seen: set[str] = set()
    admitted = []
    for job in sorted(jobs, key=_rank):
        if job.job not in seen and (job.is_running or counts[job.user] < job.at_most):
            counts[job.user] += 1
            admitted.append(job)
        seen.add(job.job)
    return admitted


def _rank(job: LimitedJob) -> tuple[bool, bool, bool, int, float, str]:
    return (
        not job.is_running,
        not job.is_reserved,
        job.is_stuck,
        -job.priority,
        job.since_seconds,
        job.job,
    )

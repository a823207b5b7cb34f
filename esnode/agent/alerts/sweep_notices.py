"""Decides which ends of a sweep's jobs get a message of their own, and words the sweep's summary.

A sweep's successes may be minutes apart and on many nodes. So only the *origin*, the node that took
the submission and still has a record of each job, reports them, once all jobs have ended. No I/O.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from esnode.base.text import counted
from esnode.jobs.model.caller import Sweep, sweep_of
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.records import Result
from esnode.jobs.model.retention import ENDED_KEPT_SECONDS

_REMEMBERED_SECONDS = ENDED_KEPT_SECONDS - 86_400.0
"""The origin forgets a job a week after it has left, so a longer run reports its own success."""


class SweepEnd(NamedTuple):
    """A sweep whose jobs have all ended."""

    owner: Owner
    name: str
    jobs_count: int
    results: Sequence[str]
    """Of the jobs that some node still knows."""

    @property
    def is_news(self) -> bool:
        """A user who has stopped or cancelled every job needs no message."""
        return any(result != Result.STOPPED for result in self.results)

    @property
    def has_succeeded(self) -> bool:
        """Whether every job is known to have succeeded."""
        return list(self.results) == [Result.SUCCEEDED] * self.jobs_count

    def text(self, user: str) -> str:
        """Describe the end, without commands, variables or output."""
        counts = Counter(self.results)
        parts = [f"{counts[result]:,} {result}" for result in Result if counts[result]]
        if (unknown_count := self.jobs_count - len(self.results)) > 0:
            parts.append(f"{unknown_count:,} unknown")
        jobs = counted(self.jobs_count, "job")
        return f"Sweep {self.name} of {user} has ended. Of its {jobs}, {', '.join(parts)}"


def sweep_of_job(job: Job) -> Sweep | None:
    """Return the sweep of a job that has asked for notices."""
    return sweep_of(job.spec.environment) if job.spec and job.spec.notifies else None


def is_left_to_summary(job: Job) -> bool:
    """Whether an ended job needs no message, because its sweep's summary will count it."""
    if job.result is not Result.SUCCEEDED or sweep_of_job(job) is None:
        return False
    # Only the counts of starts and requeues follow a resumed job to another node.
    is_resumed = job.resumes_count > 0 or job.history.attempts > job.requeues_count + 1
    away_seconds = (job.ended_unix_seconds or 0.0) - job.waits_since_unix_seconds
    is_forgotten = bool(job.from_node) and away_seconds > _REMEMBERED_SECONDS
    return not (is_resumed or is_forgotten or job.is_recovered)


def own_sweeps(jobs: Iterable[Job]) -> dict[Sweep, list[Job]]:
    """Return the sweeps whose origin is this node, with its records of their jobs."""
    sweeps: dict[Sweep, list[Job]] = {}
    for job in jobs:
        if sweep := sweep_of_job(job):
            sweeps.setdefault(sweep, []).append(job)
    return {
        sweep: members
        for sweep, members in sweeps.items()
        if any(job.came_epoch == 1 for job in members)
    }


def sweep_end(sweep: Sweep, members: Sequence[Job], results: Sequence[str]) -> SweepEnd:
    """Return a sweep's end. Its jobs are named `NAME-1`, `NAME-2` and so on."""
    first = members[0]
    return SweepEnd(
        first.owner, first.name.rpartition("-")[0] or first.name, sweep.jobs_count, results
    )

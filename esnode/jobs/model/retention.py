"""Decides when finished jobs expire. A job that waits for `job resume` is not finished. No I/O.

Expiry deletes a job's logs and lets its id run again, so retention must outlast client retries. Age
counts only the agent's running time; clock steps and downtime do not age a job.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import JobExpired
from esnode.jobs.model.state import JobTable
from esnode.model.job_states import Phase

ENDED_KEPT_MAX = 1000
ENDED_KEPT_SECONDS = 7 * 86_400.0
RECENT_SECONDS = 3600.0
"""Minimum retention regardless of job count; clients retry within minutes."""
GAP_SECONDS = 86_400.0
"""A longer gap between polls is treated as a clock jump."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionClock:
    """A clock that accumulates only observed time."""

    last_unix_seconds: float
    total_seconds: float = 0.0
    """The sum of plausible intervals between polls."""
    ended_at: Mapping[JobId, float] = field(default_factory=dict)
    """The value of `total_seconds` when each job was first seen finished."""

    def at(
        self, now: float, over: Iterable[JobId], elapsed_seconds: float | None = None
    ) -> RetentionClock:
        """Advance to `now`; `over` lists the finished jobs.

        Without `elapsed_seconds`, the wall clock is trusted for steps of up to a day.
        """
        passed = now - self.last_unix_seconds if elapsed_seconds is None else elapsed_seconds
        total = self.total_seconds + (passed if 0.0 <= passed <= GAP_SECONDS else 0.0)
        return RetentionClock(
            last_unix_seconds=now,
            total_seconds=total,
            ended_at={job: self.ended_at.get(job, total) for job in over},
        )

    def age_seconds(self, job: Job) -> float:
        """Return the observed time since the job finished."""
        return self.total_seconds - self.ended_at.get(job.id, self.total_seconds)


def expiry_records(job_table: JobTable, seen: RetentionClock) -> tuple[JobExpired, ...]:
    """Return expiry records for jobs past retention, oldest first.

    A record also expires early, after `RECENT_SECONDS`, while more than `ENDED_KEPT_MAX` jobs have
    finished.
    """
    finished = sorted(
        (job for job in job_table if is_finished(job)), key=lambda job: _order(job, seen)
    )
    excess = len(finished) - ENDED_KEPT_MAX
    return tuple(
        JobExpired(job=job.id, epoch=job.epoch, at_unix_seconds=seen.last_unix_seconds)
        for number, job in enumerate(finished)
        if (age_seconds := seen.age_seconds(job)) > ENDED_KEPT_SECONDS
        or (number < excess and not job.from_node and age_seconds > RECENT_SECONDS)
    )


def _order(job: Job, clock: RetentionClock) -> tuple[float, float, JobId]:
    return -clock.age_seconds(job), job.ended_unix_seconds or 0.0, job.id


def is_finished(job: Job) -> bool:
    """Return whether a job is finished and no retried migration commit could rerun it."""
    if job.from_node and not job.is_settled:
        return False
    return job.phase in (Phase.ENDED, Phase.GONE, Phase.DECLINED) and not job.awaits_resume

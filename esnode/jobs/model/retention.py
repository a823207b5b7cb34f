"""Decides when finished jobs expire. A job that waits for `job resume` is not finished. No I/O.

Expiry deletes a job's logs and lets its id run again, so retention must outlast client retries. Age
counts only the agent's running time; clock steps and downtime do not age a job.
"""

import heapq
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job
from esnode.jobs.model.records import JobExpired, Result
from esnode.model.job_states import Phase

ENDED_KEPT_MAX = 10_000
LOGS_DISK_RATIO = 0.1
"""The part of the state disk that the logs of finished jobs may take."""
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

    @property
    def may_expire_any(self) -> bool:
        """Whether the finished jobs are many or old enough for `expiry_records` to return any."""
        oldest_seconds = self.total_seconds - min(
            self.ended_at.values(), default=self.total_seconds
        )
        is_crowded = len(self.ended_at) > ENDED_KEPT_MAX and oldest_seconds > RECENT_SECONDS
        return is_crowded or oldest_seconds > ENDED_KEPT_SECONDS


def expiry_records(jobs: Iterable[Job], seen: RetentionClock) -> tuple[JobExpired, ...]:
    """Return expiry records for the finished jobs that are past retention.

    A record also expires early, after `RECENT_SECONDS`, while more than `ENDED_KEPT_MAX` jobs have
    finished. A job from another node does not.
    """
    finished = list(filter(is_finished, jobs)) if seen.may_expire_any else []
    due = [job for job in finished if seen.age_seconds(job) > ENDED_KEPT_SECONDS]
    if len(finished) - len(due) > ENDED_KEPT_MAX:
        kept = [job for job in finished if seen.age_seconds(job) <= ENDED_KEPT_SECONDS]
        due += _excess(kept, seen, lambda job: 1, ENDED_KEPT_MAX, lambda job: not job.from_node)
    return tuple(
        JobExpired(job=job.id, epoch=job.epoch, at_unix_seconds=seen.last_unix_seconds)
        for job in due
    )


def jobs_to_lose_logs(
    finished: Collection[Job], seen: RetentionClock, sizes: Mapping[JobId, int], disk_bytes: int
) -> list[Job]:
    """Return the jobs whose logs take the total above its part of the state disk."""
    bytes_max = int(LOGS_DISK_RATIO * disk_bytes)
    if sum(sizes.values()) <= bytes_max:
        return []
    with_logs = [job for job in finished if job.id in sizes]
    return _excess(with_logs, seen, lambda job: sizes[job.id], bytes_max, lambda job: True)


def _excess(
    jobs: Iterable[Job],
    seen: RetentionClock,
    amount_of: Callable[[Job], int],
    amount_max: int,
    may_go: Callable[[Job], bool],
) -> list[Job]:
    """Choose the jobs that must go for the total to fit, always from the user who has the most.

    A job that is too recent, or may not go, still counts against its user. So the total stays too
    high for a while, and no other user pays for it.
    """
    by_user: dict[int, list[Job]] = {}
    # Each list is used from its end: successes before failures, and the oldest first.
    for job in sorted(jobs, key=lambda job: (not may_go(job), *_order(job, seen)), reverse=True):
        by_user.setdefault(job.owner.uid, []).append(job)
    users = [(-sum(map(amount_of, own)), uid) for uid, own in by_user.items()]
    heapq.heapify(users)
    excess = -sum(amount for amount, _ in users) - amount_max
    chosen = []
    while excess > 0:
        amount, uid = users[0]
        job = by_user[uid].pop()
        chosen.append(job)
        excess -= amount_of(job)
        heapq.heapreplace(users, (amount + amount_of(job), uid))
    return [job for job in chosen if may_go(job) and seen.age_seconds(job) > RECENT_SECONDS]


def _order(job: Job, clock: RetentionClock) -> tuple[bool, float, float, JobId]:
    is_failure = job.result is Result.FAILED
    return is_failure, -clock.age_seconds(job), job.ended_unix_seconds or 0.0, job.id


def is_finished(job: Job) -> bool:
    """Return whether a job is finished and no retried migration commit could rerun it."""
    if job.from_node and not job.is_settled:
        return False
    return job.phase in (Phase.ENDED, Phase.GONE, Phase.DECLINED) and not job.awaits_resume

"""Expires the records of finished jobs. A job that waits for `job resume` is not finished.

Expiry deletes a job's logs and lets its id run again, so retention must outlast client retries. Age
counts only the agent's running time; clock steps and downtime do not age a job.
"""

import contextlib
import json
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import field
from math import isfinite
from pathlib import Path

import trio

from cluster.base.durable import StorageError
from cluster.base.files import CredentialsError, replace_file
from cluster.base.structs import dataclass
from esnode.base.expiry_clock import ExpiryClock
from esnode.base.thread_pools import thread_pool
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import JobExpired
from esnode.jobs.model.state import JobTable
from esnode.model.job_states import Phase

ENDED_KEPT_MAX = 1000
ENDED_KEPT_SECONDS = 7 * 86_400.0
RECENT_SECONDS = 3600.0
"""Minimum retention regardless of job count; clients retry within minutes."""
GAP_SECONDS = 86_400.0
"""A longer gap between polls is treated as a clock jump."""
POLL_SECONDS = 60.0
KEEP_SECONDS = 600.0
"""How often the retention clock is written to disk."""
NAME = "seen.json"
"""In the folder of jobs."""
UNREADABLE = (
    OSError, ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError,
)  # fmt: skip
"""The errors that reading a missing or corrupt clock file can raise."""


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
    ) -> "RetentionClock":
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
        (job for job in job_table if _is_over(job)), key=lambda job: _order(job, seen)
    )
    excess = len(finished) - ENDED_KEPT_MAX
    return tuple(
        JobExpired(job=job.id, epoch=job.epoch, at_unix_seconds=seen.last_unix_seconds)
        for number, job in enumerate(finished)
        if (age_seconds := seen.age_seconds(job)) > ENDED_KEPT_SECONDS
        or (number < excess and not job.from_node and age_seconds > RECENT_SECONDS)
    )


async def run_retention(
    journal: JobJournal, unix_clock: Callable[[], float], busy: Container[JobId]
) -> None:
    """Expire finished jobs until cancelled, except `busy` jobs that are still being killed."""
    path = journal.folder / NAME
    now = unix_clock()
    stored = clock = await trio.to_thread.run_sync(
        _read, path, now, abandon_on_cancel=True, limiter=thread_pool(__name__)
    )
    expiry = ExpiryClock()
    expiry.advance(trio.current_time(), now)
    while True:
        await trio.sleep(POLL_SECONDS)
        now = unix_clock()
        finished = [job.id for job in journal.table if _is_over(job)]
        clock = clock.at(now, finished, expiry.advance(trio.current_time(), now))
        if clock.total_seconds - stored.total_seconds > KEEP_SECONDS:
            stored = clock
            await trio.to_thread.run_sync(
                _write, path, clock, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
        records = [
            record for record in expiry_records(journal.table, clock) if record.job not in busy
        ]
        if records:
            with contextlib.suppress(StorageError, InvalidJobTransition):  # retried next pass
                await journal.add(*records)


def _read(path: Path, now: float) -> RetentionClock:
    """Load the clock; an unreadable file resets it, which only extends retention."""
    try:
        document = json.loads(path.read_bytes())
        last, total = (float(document[name]) for name in ("last", "total_seconds"))
        ended_at = {JobId(job): float(at) for job, at in document["ended_at"].items()}
        if all(map(isfinite, (last, total, *ended_at.values()))):
            return RetentionClock(last_unix_seconds=last, total_seconds=total, ended_at=ended_at)
    except UNREADABLE:
        pass
    return RetentionClock(last_unix_seconds=now)


def _write(path: Path, clock: RetentionClock) -> None:
    document = {
        "last": clock.last_unix_seconds,
        "total_seconds": clock.total_seconds,
        "ended_at": dict(clock.ended_at),
    }
    with contextlib.suppress(CredentialsError):
        replace_file(path, json.dumps(document).encode())


def _order(job: Job, clock: RetentionClock) -> tuple[float, float, JobId]:
    return -clock.age_seconds(job), job.ended_unix_seconds or 0.0, job.id


def _is_over(job: Job) -> bool:
    """Return whether a job is finished and no retried migration commit could rerun it."""
    if job.from_node and not job.is_settled:
        return False
    return job.phase in (Phase.ENDED, Phase.GONE, Phase.DECLINED) and not job.awaits_resume

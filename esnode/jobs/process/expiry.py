"""Expires finished jobs, and removes from the disk the variables of jobs that cannot start again.

A job with files in its private directory does not expire, because its user could no longer find or
delete them. It is *archived* instead: it stays listed, without its variables and for good.
"""

import contextlib
import json
from collections.abc import Callable, Container, Sequence
from math import inf, isfinite
from pathlib import Path

import trio

from cluster.base.durable import StorageError
from cluster.base.files import CredentialsError, replace_file
from esnode.base.expiry_clock import ExpiryClock
from esnode.base.thread_pools import thread_pool
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition, Job
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import JobExpired
from esnode.jobs.model.retention import RetentionClock, expiry_records, is_finished
from esnode.jobs.process.ended_folders import clear_launch_files, jobs_with_files
from esnode.jobs.process.ended_logs import EndedLogs

PURGE_SECONDS = 3600.0
"""The shortest time between two rewrites of the journal that only remove variables."""
POLL_SECONDS = 60.0
KEEP_SECONDS = 600.0
"""How often the retention clock is written to disk."""
NAME = "seen.json"
"""In the folder of jobs."""
UNREADABLE = (
    OSError, ValueError, LookupError, TypeError, AttributeError, ArithmeticError, RecursionError,
)  # fmt: skip
"""The errors that reading a missing or corrupt clock file can raise."""


async def run_retention(
    journal: JobJournal, unix_clock: Callable[[], float], busy: Container[JobId]
) -> None:
    """Expire finished jobs until cancelled, except `busy` jobs that are still being killed."""
    path = journal.folder / NAME
    now = unix_clock()
    stored = clock = await _in_thread(_read, path, now)
    expiry = ExpiryClock()
    expiry.advance(trio.current_time(), now)
    cleared: set[tuple[JobId, int]] = set()
    purged_at = -inf
    cut_tail_due_at = trio.current_time() + PURGE_SECONDS  # an operator may want to examine it
    logs = EndedLogs(journal.folder)
    finished: dict[JobId, Job] = {}
    revision = cleared_revision = None
    while True:
        await trio.sleep(POLL_SECONDS)
        now = unix_clock()
        # An idle agent may hold 10,000 finished jobs, so they are examined only after a change.
        if revision != journal.table.revision:
            revision = journal.table.revision
            finished = {job.id: job for job in journal.table if is_finished(job)}
            await _in_thread(logs.measure, finished.values())
        clock = clock.at(now, finished, expiry.advance(trio.current_time(), now))
        if clock.total_seconds - stored.total_seconds > KEEP_SECONDS:
            stored = clock
            await _in_thread(_write, path, clock)
        due = [one for one in expiry_records(journal.table, clock) if one.job not in busy]
        expired = await _expire(journal, due) if due else set()
        if expired:
            await _in_thread(logs.delete_expired, expired)
        if logs.has_any:
            await _in_thread(
                logs.delete_excess, clock, lambda job: journal.table.get(job.id) is job
            )
        if trio.current_time() >= cut_tail_due_at:
            cut_tail_due_at = inf
            await _in_thread(journal.remove_cut_tail)
        if trio.current_time() - purged_at >= PURGE_SECONDS and await journal.purge():
            purged_at = trio.current_time()

        if cleared_revision == journal.table.revision:
            continue
        present_revision = journal.table.revision
        # The epoch counts, because a job that has left can come back and start again.
        over = {(job.id, job.epoch) for job in journal.table if job.is_over_for_good}
        cleared &= over
        if uncleared := {job for job, _ in over - cleared if job not in busy} | expired:
            done = await _in_thread(clear_launch_files, journal.folder, uncleared)
            cleared |= {(job, epoch) for job, epoch in over if job in done}
        if len(cleared) == len(over):
            cleared_revision = present_revision


async def _expire(journal: JobJournal, due: Sequence[JobExpired]) -> set[JobId]:
    """Expire or archive the jobs that are due, and return those that have expired."""
    table = journal.table
    jobs: dict[JobId, Job] = {one.job: job for one in due if (job := table.get(one.job))}
    with_files = await _in_thread(jobs_with_files, journal.folder, jobs)
    journal.archive_later(jobs[job] for job in with_files)

    def records() -> list[JobExpired]:
        """A job that was resumed in the meantime may have written files."""
        empty = (one for one in due if one.job not in with_files)
        return [one for one in empty if table.get(one.job) is jobs[one.job]]

    if len(with_files) < len(due):
        with contextlib.suppress(StorageError, InvalidJobTransition):  # retried next pass
            await journal.add_made(records)
    return {job for job in jobs if table.get(job) is None}


async def _in_thread[T](call: Callable[..., T], *arguments: object) -> T:
    return await trio.to_thread.run_sync(
        call, *arguments, abandon_on_cancel=True, limiter=thread_pool(__name__)
    )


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

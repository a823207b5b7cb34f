"""An ended job is kept for a week of this node's running time, whatever the wall clock does."""

import json
import os
import random
from types import SimpleNamespace

import pytest
import trio

from cluster.base.structs import replace
from esnode.jobs.model import retention
from esnode.jobs.model.ids import make_job_id
from esnode.jobs.model.job import Owner
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Result, StopPurpose, decode_record, encode_record
from esnode.jobs.model.retention import RetentionClock, expiry_records, jobs_to_lose_logs
from esnode.jobs.model.state import JobTable
from esnode.jobs.process import ended_logs, expiry
from esnode.jobs.process.expiry import NAME, run_retention
from esnode.jobs.stopping import StopRequest, stop_record
from tests.support.builders.job_records import JOB, NOW, SPEC, ended, starting, submitted

HOUR, DAY = 3600.0, 86_400.0


def after_hourly_checks(seen, days, *, now=None):
    """Advance the retention clock hourly for `days`, starting at `now`."""
    begun = seen.last_unix_seconds if now is None else now
    for hour in range(int(days * 24) + 1):
        seen = seen.at(begun + hour * HOUR, [JOB])
    return seen


def forgets(seen, ended_at=NOW):
    job_table = JobTable([submitted(at=ended_at), ended(at=ended_at)])
    return [one.job for one in expiry_records(job_table, seen)] == [JOB]


@pytest.fixture
def first():
    """Return the clock that decides when ended jobs are deleted, just after it has seen one job
    end.
    """
    return RetentionClock(last_unix_seconds=NOW).at(NOW, [JOB])


def test_ended_job_is_forgotten_after_a_week(first):
    assert not forgets(after_hourly_checks(first, 6.9))
    assert forgets(after_hourly_checks(first, 7.1))


@pytest.mark.parametrize(
    "jump",
    [pytest.param(30 * 365 * DAY, id="ahead"), pytest.param(-30 * 365 * DAY, id="back")],
)
def test_clock_jump_does_not_affect_retention(first, jump):
    """A jump of the wall clock does not change how long an ended job is kept.

    A machine without a clock battery boots in 1970, and jumps once it gets the time.
    """
    after = first.at(NOW + jump, [JOB])

    assert not forgets(after_hourly_checks(after, 6.9))
    assert forgets(after_hourly_checks(after, 7.1))


def test_retention_accumulates_across_downtime(first):
    one_week = after_hourly_checks(first, 4.5)
    second = after_hourly_checks(one_week, 2.4, now=NOW + 7 * DAY)

    assert not forgets(second)
    assert forgets(after_hourly_checks(second, 0.3))


def test_downtime_does_not_count_toward_retention(first):
    assert not forgets(after_hourly_checks(first, 1).at(NOW + 31 * DAY, [JOB]))


@pytest.mark.parametrize(
    "kept",
    [
        pytest.param(None, id="no file"),
        pytest.param("{", id="torn"),
        pytest.param('{"last": [], "total_seconds": 1, "ended_at": {}}', id="no number"),
        pytest.param('{"last": 1, "total_seconds": 1e999, "ended_at": {}}', id="without an end"),
        pytest.param('{"since": 1, "last": 1}', id="of an earlier version"),
    ],
)
async def test_unreadable_retention_file_keeps_ended_jobs(tmp_path, monkeypatch, kept):
    monkeypatch.setattr(expiry, "POLL_SECONDS", 0.01)
    journal = JobJournal(tmp_path, lambda: NOW)
    journal.load()
    await journal.add(submitted(at=DAY))
    await journal.add(ended(at=DAY))
    if kept is not None:
        (journal.folder / NAME).write_text(kept)

    with trio.move_on_after(0.2):
        await run_retention(journal, lambda: NOW, {})

    assert journal.table.get(JOB) is not None


async def test_observed_retention_time_survives_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "POLL_SECONDS", 0.01)
    journal = JobJournal(tmp_path, lambda: NOW)
    journal.load()
    await journal.add(submitted(at=NOW))
    await journal.add(ended(at=NOW))
    kept = {"last": NOW + 7.5 * DAY, "total_seconds": 8 * DAY, "ended_at": {JOB: DAY}}
    monkeypatch.setattr(expiry, "KEEP_SECONDS", 0)
    (journal.folder / NAME).write_text(json.dumps(kept))

    with trio.move_on_after(0.5):
        await run_retention(journal, lambda: NOW + 8 * DAY, {})

    assert journal.table.get(JOB) is None
    assert json.loads((journal.folder / NAME).read_text())["total_seconds"] > 8 * DAY


async def test_repeated_small_clock_steps_expire_no_job(tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "POLL_SECONDS", 0)
    journal = JobJournal(tmp_path, lambda: NOW)
    journal.load()
    await journal.add(submitted(at=NOW))
    await journal.add(ended(at=NOW))
    steps = iter(range(100))

    def stepping_clock():
        if (step := next(steps, 99)) == 99:
            scope.cancel()
        return NOW + step * DAY / 2

    with trio.CancelScope() as scope:
        await run_retention(journal, stepping_clock, {})

    assert journal.table.get(JOB) is not None


@pytest.mark.parametrize(
    ("result", "checkpoint", "is_kept"),
    [
        (Result.STOPPED, "none", True),
        (Result.INTERRUPTED, "none", True),
        (Result.FAILED, "app", True),
        (Result.FAILED, "none", False),
        (Result.SUCCEEDED, "app", False),
    ],
)
def test_job_that_waits_for_a_resume_never_expires(first, monkeypatch, result, checkpoint, is_kept):
    monkeypatch.setattr(retention, "ENDED_KEPT_MAX", 0)
    spec = replace(SPEC, checkpoint=checkpoint)
    table = JobTable([submitted(spec=spec), ended(result=result)])

    assert bool(expiry_records(table, after_hourly_checks(first, 30))) is not is_kept


@pytest.mark.parametrize("result", [Result.STOPPED, Result.INTERRUPTED, Result.FAILED])
def test_cancelling_a_kept_job_starts_its_retention(first, result):
    table = JobTable([submitted(spec=replace(SPEC, checkpoint="app")), ended(result=result)])
    request = StopRequest(purpose=StopPurpose.CANCEL, by="ada", reason="cancelled")
    stored = encode_record(stop_record(table.get(JOB), request, NOW))

    table.apply(decode_record(stored))

    assert json.loads(stored)["kind"] == "settled", "a kind that 0.8.0 reads"
    assert JobTable(table.snapshot_records(NOW)).get(JOB).is_cancelled
    assert not expiry_records(table, first)
    assert expiry_records(table, after_hourly_checks(first, 30))


def finished(uid, count, *, age=2 * HOUR, result=Result.SUCCEEDED, **fields):
    """Return pairs of a finished job and its age."""
    job = JobTable([submitted(), ended(result=result)]).get(JOB)
    job = replace(job, owner=Owner(uid=uid, gid=uid), **fields)
    return [(replace(job, id=f"{uid}-{result}-{age}-{one}"), age) for one in range(count)]


def with_clock(pairs):
    ended_at = {job.id: -age for job, age in pairs}
    return [job for job, _ in pairs], RetentionClock(last_unix_seconds=NOW, ended_at=ended_at)


def expired(*groups):
    """Return how many jobs of each group expire."""
    pairs = [pair for group in groups for pair in group]
    ids = {record.job for record in expiry_records(*with_clock(pairs))}
    return [sum(job.id in ids for job, _ in group) for group in groups]


def test_ten_thousand_finished_jobs_are_kept():
    assert expired(finished(1, 10_000)) == [0]
    assert expired(finished(1, 10_001)) == [1]


def test_sweep_expires_its_own_successes_and_then_its_failures(monkeypatch):
    monkeypatch.setattr(retention, "ENDED_KEPT_MAX", 10)
    others = finished(1, 3, age=6 * DAY)
    failures = finished(2, 9, age=DAY, result=Result.FAILED)

    assert expired(others, failures[:4], finished(2, 8)) == [0, 0, 5]
    assert expired(others, failures, finished(2, 8)) == [0, 2, 8]
    assert expired(finished(1, 8), finished(2, 12)) == [3, 7]


@pytest.mark.parametrize("fields", [{"age": 60}, {"from_node": "ab", "is_settled": True}])
def test_no_other_user_pays_for_jobs_that_may_not_expire_yet(monkeypatch, fields):
    monkeypatch.setattr(retention, "ENDED_KEPT_MAX", 10)

    assert expired(finished(1, 3, age=6 * DAY), finished(2, 50, **fields)) == [0, 0]


def test_logs_of_the_user_with_the_most_bytes_go_first():
    many, failure = finished(1, 5, age=DAY), finished(2, 1, age=DAY, result=Result.FAILED)
    success = finished(2, 1)
    sizes = {job.id: 10 for job, _ in many} | {job.id: 100 for job, _ in failure + success}
    jobs, clock = with_clock(many + failure + success)

    assert jobs_to_lose_logs(jobs, clock, sizes, disk_bytes=2500) == []
    assert jobs_to_lose_logs(jobs, clock, sizes, disk_bytes=2000) == [success[0][0]]


async def run_passes(journal, until):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_retention, journal, lambda: NOW, {})
        with trio.fail_after(60):
            while not until():  # noqa: ASYNC110  # files announce no change
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()


async def journal_with_logs(folder, count):
    """Return a journal of finished jobs, and their folders from the oldest to the newest."""
    journal = JobJournal(folder, lambda: NOW)
    journal.load()
    ids = [make_job_id(NOW + number, random.Random(number)) for number in range(count)]
    for job in ids:
        await journal.add(submitted(job), starting(job), ended(job))
        (journal.folder / job).mkdir()
        for name in ("output.log", "output.log.1"):
            (journal.folder / job / name).write_text("x" * 5000)
        os.utime(journal.folder / job, (NOW, NOW))
    return journal, [journal.folder / job for job in ids]


async def test_deleted_log_says_why_and_its_job_stays(tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(retention, "RECENT_SECONDS", -1.0)
    disk = SimpleNamespace(f_blocks=150, f_frsize=1000)
    monkeypatch.setattr(ended_logs.system, "statvfs", lambda path: disk)
    journal, (older, newer) = await journal_with_logs(tmp_path, 2)

    def is_replaced():
        has_note = (older / "output.log").read_text() == ended_logs.DELETED_NOTE
        return has_note and older.stat().st_mtime == NOW

    await run_passes(journal, is_replaced)

    assert (len(os.listdir(older)), len(os.listdir(newer)), len(journal.table)) == (1, 2, 2)


async def test_logs_go_with_a_job_that_expires_early(tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(retention, "RECENT_SECONDS", -1.0)
    monkeypatch.setattr(retention, "ENDED_KEPT_MAX", 1)
    journal, (older, newer) = await journal_with_logs(tmp_path, 2)

    await run_passes(journal, lambda: not os.listdir(older))

    assert (len(os.listdir(newer)), len(journal.table)) == (2, 1)


async def test_torn_record_is_deleted_with_its_variables(tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(expiry, "PURGE_SECONDS", 0.05)
    journal, _ = await journal_with_logs(tmp_path, 1)
    with journal.path.open("ab") as file:
        file.write(b"HF_TOKEN=secret")
    assert "damaged tail" in journal.load()
    cut = journal.path.with_name("journal.log.cut")
    assert b"secret" in cut.read_bytes()

    await run_passes(journal, lambda: not cut.exists())

    assert b"secret" not in journal.path.read_bytes()

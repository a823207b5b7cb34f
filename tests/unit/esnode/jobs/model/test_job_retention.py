"""An ended job is kept for a week of this node's running time, whatever the wall clock does."""

import json

import pytest
import trio

from cluster.base.structs import replace
from esnode.jobs.model import retention
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Result, StopPurpose, decode_record, encode_record
from esnode.jobs.model.retention import RetentionClock, expiry_records
from esnode.jobs.model.state import JobTable
from esnode.jobs.process import expiry
from esnode.jobs.process.expiry import NAME, run_retention
from esnode.jobs.stopping import StopRequest, stop_record
from tests.support.builders.job_records import JOB, NOW, SPEC, ended, submitted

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

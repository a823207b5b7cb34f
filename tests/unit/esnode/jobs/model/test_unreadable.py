"""After a rollback, a journal record of an unknown kind holds its own job and no other."""

import json

import pytest

from cluster.base.structs import replace
from esnode.jobs.model.conflicts import job_with_checkpoint
from esnode.jobs.model.job import InvalidJobTransition
from esnode.jobs.model.journal import JobJournal, JournalUnusable
from esnode.jobs.model.records import JobExpired, encode_record
from esnode.jobs.model.references import is_in_selection
from esnode.jobs.model.retention import is_finished
from esnode.jobs.model.unreadable import reservations_of_unreadable
from esnode.model.job_states import Phase
from tests.support.builders.job_records import (
    JOB,
    NOW,
    OTHER,
    SPEC,
    declined,
    ended,
    handed,
    starting,
    stopped,
    submitted,
)
from tests.support.builders.later_records import append_records, later_record, stored_records

LATER = later_record()
EXPIRED = JobExpired(job=JOB, epoch=1, at_unix_seconds=NOW)


def encoded(*records):
    return [one if isinstance(one, bytes) else encode_record(one) for one in records]


def loaded(folder, *records):
    append_records(folder, *encoded(*records))
    journal = JobJournal(folder, lambda: NOW)
    assert journal.load() == ""
    return journal


async def test_other_jobs_go_on(tmp_path):
    journal = loaded(tmp_path, submitted(), LATER, submitted(OTHER))

    await journal.add(starting(OTHER))

    job = journal.table.get(JOB)
    assert (job.phase, job.name, job.owner.uid) == (Phase.UNREADABLE, "ticker", 1000)
    assert "upgrade the agent, or cancel the job" in job.reason
    assert journal.table.get(OTHER).phase is Phase.RUNNING


@pytest.mark.parametrize(
    "record", [starting(), ended(), handed(), EXPIRED, submitted(epoch=5), declined(epoch=5)]
)
async def test_job_accepts_no_record(tmp_path, record):
    journal = loaded(tmp_path, submitted(), LATER)

    with pytest.raises(InvalidJobTransition, match="upgrade the agent"):
        await journal.add(record)

    assert stored_records(tmp_path) == encoded(submitted(), LATER)


async def test_compactions_keep_all_its_records_in_their_order(tmp_path, monkeypatch):
    monkeypatch.setattr("esnode.jobs.model.journal.COMPACT_RECORDS", 0)
    third = "01jd0000000000000000000002"
    with_variables = submitted(spec=replace(SPEC, environment=(("SEED", "1"),)))
    own = encoded(with_variables, later_record(third), starting(), LATER, ended(), LATER)
    journal = loaded(tmp_path, *own[:3], submitted(OTHER), *own[3:])

    for attempt in range(1, 9):
        await journal.add(starting(OTHER, attempt=attempt), stopped(OTHER))
        assert not await journal.purge()
    await journal.rewrite_with(lambda: journal.table.get(OTHER))

    snapshot, *kept = stored_records(tmp_path)
    assert (json.loads(snapshot)["kind"], kept) == ("kept", own)
    assert list(loaded(tmp_path).table) == list(journal.table)


@pytest.mark.parametrize(
    ("records", "gpus", "is_cancellable"),
    [
        ([submitted(), LATER], (), True),
        ([submitted(), starting(), LATER], ("GPU-a",), True),
        ([submitted(), starting(), ended(), LATER], (), True),
        ([submitted(), LATER, starting()], ("GPU-a",), True),
        ([submitted(), starting(), LATER, stopped()], (), True),
        ([submitted(), starting(), LATER, starting(gpus=("GPU-b",))], ("GPU-b",), True),
        ([submitted(), later_record(epoch=2)], (), False),
        ([submitted(), handed(), later_record(epoch=2)], (), False),
        ([LATER], (), False),
        ([LATER, starting()], ("GPU-a",), False),
    ],
)
def test_gpus_and_ownership_follow_the_known_records(tmp_path, records, gpus, is_cancellable):
    journal = loaded(tmp_path, *records)

    job = journal.table.get(JOB)
    reserved = reservations_of_unreadable(journal.table).values()
    assert [one.gpus for one in reserved if one.spec] == ([gpus] if gpus else [])
    assert (JOB in journal.unreadable.cancellable) == ("cancel" in job.reason) == is_cancellable
    assert not any((is_finished(job), job.is_resumable, job.is_over_for_good, job.result))


def test_job_keeps_its_checkpoint_directory_and_matches_no_state(tmp_path):
    spec = replace(SPEC, checkpoint="app", checkpoint_path="/out")
    journal = loaded(tmp_path, submitted(spec=spec), LATER)

    assert job_with_checkpoint(journal.table, "/out", 1000) == JOB
    states = (None, "queued", "running", "stopped")
    assert [one for one in states if is_in_selection("x", Phase.UNREADABLE, (), one)] == [None]


async def test_job_that_the_later_release_has_expired_is_gone(tmp_path):
    journal = loaded(tmp_path, submitted(), LATER, EXPIRED, submitted(at=NOW + 1))

    assert journal.table.get(JOB).phase is Phase.QUEUED
    assert await journal.purge()
    assert len(stored_records(tmp_path)) == 1


@pytest.mark.parametrize(
    "records",
    [
        [b'{"kind":"paused","epoch":1,"at_unix_seconds":1}'],
        [later_record(job="../x")],
        [later_record(job=None)],
        [later_record(epoch=0)],
        [later_record(epoch="1")],
        [later_record(kind=7)],
        [later_record(kind=["paused"])],
        [b"[]"],
        [LATER[:-1]],
        [LATER, later_record(kind="starting")],
        [stopped(), LATER],
    ],
)
def test_record_that_is_damaged_or_names_no_job_makes_the_journal_unusable(tmp_path, records):
    with pytest.raises(JournalUnusable, match="no job can start"):
        loaded(tmp_path, submitted(), *records)

    assert stored_records(tmp_path) == encoded(submitted(), *records)

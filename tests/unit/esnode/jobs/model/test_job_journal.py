"""A node logs every change of a job to a journal file.

Tests that file under corruption and failed writes.
"""

import os

import pytest

from cluster.base.durable import StorageError
from esnode.jobs.model.job import InvalidJobTransition
from esnode.jobs.model.journal import JobJournal, JournalUnusable
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB, NOW, OTHER, ended, starting, stopped, submitted


def journal_at(folder):
    return JobJournal(folder, lambda: NOW)


async def filled(folder):
    journal = journal_at(folder)
    assert journal.load() == ""
    await journal.add(submitted())
    await journal.add(starting())
    return journal


async def test_journal_survives_restart(tmp_path):
    await filled(tmp_path)

    again = journal_at(tmp_path)
    again.load()

    assert again.table.get(JOB).phase is Phase.RUNNING
    assert os.stat(again.path).st_mode & 0o077 == 0


async def test_torn_tail_is_truncated_and_reported(tmp_path):
    journal = await filled(tmp_path)
    content = journal.path.read_bytes()
    journal.path.write_bytes(content[:-3])

    again = journal_at(tmp_path)
    line = again.load()

    assert "truncated a damaged tail" in line
    assert again.table.get(JOB).phase is Phase.QUEUED


async def test_invalid_transition_is_not_written(tmp_path):
    journal = await filled(tmp_path)
    size = journal.path.stat().st_size

    with pytest.raises(InvalidJobTransition):
        await journal.add(starting(attempt=2))

    assert journal.path.stat().st_size == size


async def test_failed_write_leaves_state_unchanged(tmp_path):
    journal = await filled(tmp_path)
    aside = tmp_path / "aside"
    journal.folder.rename(aside)

    with pytest.raises(StorageError):
        await journal.add(ended())

    assert journal.table.get(JOB).phase is Phase.RUNNING
    aside.rename(journal.folder)
    await journal.add(ended())
    assert journal.table.get(JOB).phase is Phase.ENDED


async def test_inconsistent_journal_is_left_unchanged(tmp_path):
    journal = await filled(tmp_path)
    content = journal.path.read_bytes()
    header = content.index(b"\n") + 1
    journal.path.write_bytes(content + content[header:])

    with pytest.raises(JournalUnusable) as unusable:
        journal_at(tmp_path).load()

    assert "no job can start" in str(unusable.value)
    assert journal.path.read_bytes() == content + content[header:]


@pytest.mark.parametrize("damage", ["zeros", "first line", "within"])
async def test_corrupt_journal_error_warns_that_removal_ends_jobs(tmp_path, damage):
    journal = await filled(tmp_path)
    content = bytearray(journal.path.read_bytes())
    if damage == "zeros":
        content = bytearray(len(content))
    else:
        content[2 if damage == "first line" else 40] ^= 1
    journal.path.write_bytes(content)

    with pytest.raises(JournalUnusable) as unusable:
        journal_at(tmp_path).load()

    assert "no job can start; restore the file" in str(unusable.value)
    assert "which discards its jobs and kills the running ones" in str(unusable.value)
    assert journal.path.read_bytes() == content


async def test_compaction_preserves_job_state(tmp_path, monkeypatch):
    monkeypatch.setattr("esnode.jobs.model.journal.COMPACT_RECORDS", 4)
    journal = await filled(tmp_path)
    await journal.add(submitted(OTHER))
    await journal.add(ended())
    await journal.add(starting(OTHER))
    for attempt in range(6):
        await journal.add(stopped(OTHER))
        await journal.add(starting(OTHER, attempt=attempt + 2))

    again = journal_at(tmp_path)
    again.load()

    assert list(again.table) == list(journal.table)
    assert again.path.read_bytes().count(b'"kept"') == 2

"""A request, such as a cancellation, arrives while another change to the same job is being
persisted.
"""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from esnode.jobs.dependencies import JobRefused
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import InvalidJobTransition
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Starting, StopPurpose, Submitted
from esnode.jobs.stopping import StopRequest, stop_record
from esnode.model.job_states import Phase

JOB = JobId("0" * 26)
ORDER = StopRequest(purpose=StopPurpose.CANCEL, by="alice", reason="not wanted any more")
STARTING = Starting(job=JOB, epoch=1, at_unix_seconds=2.0, attempt=1, boot_id="b")


@pytest.fixture
async def journal(tmp_path: Path) -> JobJournal:
    journal = JobJournal(tmp_path, lambda: 1.0)
    journal.load()
    await journal.add(
        Submitted(
            job=JOB,
            epoch=1,
            at_unix_seconds=1.0,
            spec='{"name": "work", "command": ["true"]}',
            uid=1,
            gid=1,
            waits_since_unix_seconds=1.0,
        )
    )
    return journal


async def test_cancel_during_start_write_stops_the_job(
    journal: JobJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    requested, run_sync = trio.Event(), trio.to_thread.run_sync

    async def write_after_the_request(*arguments, **options):
        await requested.wait()
        return await run_sync(*arguments, **options)

    monkeypatch.setattr(trio.to_thread, "run_sync", write_after_the_request)

    async def cancel() -> None:
        job = journal.table.get(JOB)
        assert job is not None
        assert job.phase is Phase.QUEUED  # the phase at the time of the request
        requested.set()
        await journal.add_made(lambda: [stop_record(journal.table.get(JOB) or job, ORDER, 3.0)])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(journal.add, STARTING)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(cancel)

    job = journal.table.get(JOB)
    assert job is not None
    assert job.phase is Phase.STOPPING


async def test_nonrestartable_job_that_just_started_is_not_stopped_to_migrate(
    journal: JobJournal,
) -> None:
    await journal.add(STARTING)
    job = journal.table.get(JOB)
    assert job is not None

    with pytest.raises(JobRefused, match="would lose its work"):
        stop_record(job, replace(ORDER, purpose=StopPurpose.MOVE), 3.0)


async def test_a_start_of_a_job_that_was_cancelled_meanwhile_is_refused(
    journal: JobJournal,
) -> None:
    job = journal.table.get(JOB)
    assert job is not None
    await journal.add_made(lambda: [stop_record(job, ORDER, 3.0)])

    with pytest.raises(InvalidJobTransition):
        await journal.add(STARTING)
    with pytest.raises(JobRefused, match="there is nothing to stop"):
        stop_record(journal.table.get(JOB) or job, ORDER, 4.0)

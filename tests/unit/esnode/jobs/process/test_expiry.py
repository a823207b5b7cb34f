"""A job's variables leave the disk once the job cannot start again, and its results stay listed."""

import json

import pytest
import trio

from cluster.base.durable import RecordLog, StorageError
from cluster.base.structs import replace
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.model.caller import PROJECT_VARIABLE, SCRIPTS_VARIABLE
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Result, Resumed
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.variables import variables_digest
from esnode.jobs.process import expiry
from esnode.jobs.process.ended_folders import PrivateFiles
from esnode.jobs.stopping import resume_record
from tests.support.builders.job_records import (
    JOB,
    NOW,
    OTHER,
    SPEC,
    ended,
    handed,
    released,
    starting,
    submitted,
)

HOUR, DAY = 3600.0, 86_400.0
SECRET = "s3cr3t"
FACTS = ((PROJECT_VARIABLE, "marker"),)
VARIABLES = (*FACTS, (SCRIPTS_VARIABLE, SECRET), ("SLACK_URL", SECRET))
SECRET_SPEC = replace(SPEC, environment=VARIABLES)


@pytest.fixture
async def journal(tmp_path, monkeypatch, nursery):
    async def run_inline(function, *arguments, **_):  # virtual time would pass during a thread
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    def clock():
        return NOW + trio.current_time()

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    monkeypatch.setattr(expiry, "KEEP_SECONDS", DAY)
    journal = JobJournal(tmp_path, clock)
    journal.load()
    nursery.start_soon(expiry.run_retention, journal, clock, ())
    return journal


async def run_job(journal, result, *, job=JOB, spec=SECRET_SPEC, writes=False):
    await journal.add(submitted(job, spec=spec), starting(job), ended(job, result=result))
    folder = journal.folder / job
    (folder / "work").mkdir(parents=True)
    launch = {"workdir": "/project", "environment": dict(spec.environment)}
    (folder / "launch-1.json").write_text(json.dumps(launch))
    if writes:
        (folder / "work" / "model.pt").touch()


def files_with_secret(journal):
    files = (path for path in journal.folder.rglob("*") if path.is_file())
    return {path.name for path in files if SECRET.encode() in path.read_bytes()}


def after_restart(journal):
    restarted = JobJournal(journal.folder.parent, lambda: NOW)
    restarted.load()
    return restarted.table.get(JOB)


async def test_variables_of_a_succeeded_job_leave_every_file(journal, autojump_clock):
    await run_job(journal, Result.SUCCEEDED)
    modified = (journal.folder / JOB).stat().st_mtime_ns
    assert journal.table.get(JOB).spec.environment == FACTS

    await trio.sleep(61)

    assert not files_with_secret(journal)
    assert after_restart(journal) == journal.table.get(JOB)
    assert journal.table.get(JOB).variables_digest == variables_digest({"SLACK_URL": SECRET})
    assert (journal.folder / JOB).stat().st_mtime_ns == modified  # it dates the logs' deletion


async def test_journal_is_rewritten_at_most_hourly(journal, autojump_clock):
    await run_job(journal, Result.SUCCEEDED)
    await trio.sleep(61)
    await run_job(journal, Result.SUCCEEDED, job=OTHER)

    await trio.sleep(HOUR - 60)
    assert files_with_secret(journal) == {"journal.log"}
    await trio.sleep(120)
    assert not files_with_secret(journal)


@pytest.mark.parametrize(
    ("result", "checkpoint"), [(Result.FAILED, "none"), (Result.SUCCEEDED, "app")]
)
async def test_resumable_job_keeps_its_variables_until_it_expires(
    journal, autojump_clock, result, checkpoint
):
    await run_job(journal, result, spec=replace(SECRET_SPEC, checkpoint=checkpoint))

    await trio.sleep(6.9 * DAY)
    assert after_restart(journal).spec.environment == VARIABLES
    assert files_with_secret(journal) == {"journal.log", "launch-1.json"}
    await trio.sleep(0.2 * DAY)
    assert journal.table.get(JOB) is None
    assert not files_with_secret(journal)


async def test_job_with_private_files_stays_listed_until_they_are_deleted(journal, autojump_clock):
    await run_job(journal, Result.FAILED, writes=True)

    await trio.sleep(7.1 * DAY)
    assert not files_with_secret(journal)
    with pytest.raises(JobRefused, match="failed too long ago"):
        resume_record(after_restart(journal), "alice", NOW, may_restart=True)

    (journal.folder / JOB / "work" / "model.pt").unlink()
    await trio.sleep(61)
    assert journal.table.get(JOB) is None


async def test_job_that_is_resumed_before_the_rewrite_is_not_archived(journal, autojump_clock):
    await run_job(journal, Result.FAILED)
    journal.archive_later([journal.table.get(JOB)])
    await journal.add(Resumed(job=JOB, epoch=1, at_unix_seconds=NOW, reason="resumed"))

    await trio.sleep(61)

    job = after_restart(journal)
    assert (job.spec.environment, job.is_final) == (VARIABLES, False)


async def test_failed_rewrite_is_repeated(journal, autojump_clock, monkeypatch):
    def refuse(*_):
        raise StorageError("the disk is full")

    await run_job(journal, Result.SUCCEEDED)
    with monkeypatch.context() as patch:
        patch.setattr(RecordLog, "replace", refuse)
        await trio.sleep(61)
    assert files_with_secret(journal) == {"journal.log"}

    await trio.sleep(61)
    assert not files_with_secret(journal)


async def test_job_list_finds_private_files(journal, autojump_clock):
    await run_job(journal, Result.SUCCEEDED, writes=True)
    await run_job(journal, Result.FAILED, job=OTHER)
    files = PrivateFiles(journal.folder)
    assert await files.of(journal.table) == {JOB: True, OTHER: False}

    await journal.add(
        Resumed(job=OTHER, epoch=1, at_unix_seconds=NOW, reason="resumed"),
        starting(OTHER, attempt=2),
        ended(OTHER),
    )
    (journal.folder / JOB / "work" / "model.pt").rename(journal.folder / OTHER / "work" / "model")
    assert await files.of(journal.table) == {JOB: False, OTHER: True}


def test_job_that_has_left_keeps_its_variables_for_a_reclaim():
    table = JobTable([submitted(spec=SECRET_SPEC), handed(), released()])

    assert table.get(JOB).spec.environment == VARIABLES


def test_jobs_share_equal_environments_and_equal_variables():
    swept = replace(SPEC, environment=(*VARIABLES, ("TRIAL", "2")))
    first, second, third = (
        JobTable([submitted(spec=spec)]).get(JOB).spec.environment
        for spec in (SECRET_SPEC, SECRET_SPEC, swept)
    )

    assert first is second
    assert first[0] is third[0]

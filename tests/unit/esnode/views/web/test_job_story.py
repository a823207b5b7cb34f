"""A job's pages keep its state, its run time and its moves, whatever happens to its nodes."""

import pytest

from cluster.base.structs import replace
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import Consumer, Usage, UsagePage, UsageQuery, UsageRow
from esnode.jobs.cluster.queries.listing import held_job
from esnode.jobs.cluster.queries.listing_wire import (
    decode_job_list,
    describe_listed,
    encode_job_list,
    listed,
)
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.jobs.document import JobView
from esnode.jobs.migration.job_wire import decode_job, encode_job
from esnode.jobs.model.records import Result, Resumed, Stopped
from esnode.jobs.model.state import JobTable
from tests.support.builders import job_backups
from tests.support.builders.job_records import JOB, NOW, ended, starting, submitted
from tests.support.harness.views.web_pages import figures, visible_text
from tests.unit.esnode.agent.api.test_view import documents, pages_of


def serving(job):
    """Return the documents of a cluster whose only job has passed through a peer's answer."""
    if job.backup is None:
        (job,), _ = decode_job_list(encode_job_list([job], 0))
    served = documents()
    served["/v1/cluster/jobs"]["jobs"] = [describe_listed(job) | {"node_name": "n1"}]
    return served


def migrated_job(first_seconds):
    """Return a job that ran for some time on one node, and then for 45 s on another."""
    stop = Stopped(job=JOB, epoch=1, at_unix_seconds=NOW, reason="moved", run_seconds=first_seconds)
    source = JobTable([submitted(), starting(), stop])
    history = decode_job(encode_job(source.get(JOB), NOW)).history
    end = replace(ended(), at_unix_seconds=NOW + 45, run_seconds=45.0)
    start = replace(starting(), at_unix_seconds=NOW)
    destination = JobTable([replace(submitted(), history=history), start, end])
    return JobTable(destination.snapshot_records(NOW)).get(JOB)


@pytest.mark.parametrize(
    ("backup", "state", "section"),
    [
        (job_backups.backup(job_backups.stopped(result=Result.FAILED)), "failed", "ended"),
        (job_backups.backup(job_backups.stopped()), "stopped", "ended"),
        (job_backups.backup(), "queued", "waiting"),
        (job_backups.backup(attempts=1, running_unix_seconds=1), "running", "job"),
    ],
)
async def test_job_of_a_silent_node_keeps_its_last_known_state(backup, state, section):
    job = held_job(HeldBackup(backup=backup, has_spec=True))
    pages = pages_of(serving(job))

    everything, failed = [await pages.html(f"view=jobs&show={show}") for show in ("all", "failed")]

    assert job.why.startswith(f"last known state: {state}")
    assert f'<tr id="{section}-{job.job}' in everything
    assert ("No job is running" in everything) == (state != "running")
    assert ('<tr id="ended-' in failed) == (state == "failed")
    assert f"{state.title()} (last known)" in await pages.html(f"job={job.job}")


@pytest.mark.parametrize(
    ("first_seconds", "shown"), [(110.0, "2 min 35 s"), (None, "at least 45 s")]
)
async def test_run_time_covers_every_attempt(first_seconds, shown):
    pages = pages_of(serving(listed(JobView(job=migrated_job(first_seconds)))))

    assert f"Ran for {shown} In 2 attempts." in visible_text(await pages.html(f"job={JOB}"))
    assert shown in visible_text(await pages.html("view=jobs"))


def test_resume_keeps_the_run_time_and_an_end_in_the_queue_adds_none():
    failure = replace(ended(), result=Result.FAILED, run_seconds=30.0)
    resume = Resumed(job=JOB, epoch=1, at_unix_seconds=NOW, reason="")

    table = JobTable([submitted(), starting(), failure, resume, ended()])

    assert table.get(JOB).total_run_seconds == 30


async def test_every_move_is_listed_however_many_events_follow():
    served = serving(listed(JobView(job=migrated_job(110.0))))
    (event,) = served["/v1/cluster/timeline"]["events"]
    move = event | {"subject": "ticker", "step": "moved", "reason": "moved: to n2: drain: repair"}
    served["/v1/cluster/timeline"]["events"] = [move, *[event] * 30]

    text = visible_text(await pages_of(served).html(f"job={JOB}"))

    assert "Job ticker moved: to n2: drain: repair" in text


async def test_short_id_opens_the_same_page():
    served = serving(listed(JobView(job=migrated_job(110.0))))
    row = UsageRow(Consumer("esnode", JOB, "ticker"), Usage(155, 155, 216_000))
    served["/v1/report"] = build_report(UsageQuery(), [("n1", "r01", UsagePage(rows=[row]))], {}, 0)
    pages = pages_of(served)

    short, full = [figures(await pages.html(f"job={text}")) for text in (JOB[-8:], JOB)]

    assert short == full
    assert short["energy"] == "0.06"

"""A job's pages keep its state, its run time and its moves, whatever happens to its nodes."""

import pytest

from cluster.base.structs import replace
from esnode.agent.api.names.documents import without_names
from esnode.insights.accounting.report import build_report
from esnode.insights.accounting.usage import Consumer, Usage, UsagePage, UsageQuery, UsageRow
from esnode.jobs.cluster.queries.held_rows import held_job
from esnode.jobs.cluster.queries.listing_wire import describe_listed, listed
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.jobs.document import JobView, summarize
from esnode.jobs.inventory.faulty_gpus import FaultyGpus
from esnode.jobs.migration.job_wire import decode_job, encode_job
from esnode.jobs.model.outcome import AttemptEnd, attempt_end_record
from esnode.jobs.model.records import Result, Resumed, Stopped
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.time_limits import time_limit_reason
from esnode.model.coded_reasons import Why, WhyCode
from esnode.model.documents.jobs import JobReadiness, JobSummary
from esnode.model.routes.jobs import CLUSTER_JOBS
from esnode.views.text.jobs.table import missing_jobs
from tests.support.builders import job_backups
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.builders.job_records import JOB, NOW, ended, starting, submitted
from tests.support.harness.jobs.listed_cluster import ListedCluster
from tests.support.harness.views.web_pages import figures, visible_text
from tests.unit.esnode.agent.api.routes.test_view import documents, pages_of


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


def row_of(*records, **more):
    return replace(listed(JobView(job=JobTable(records).get(JOB))), **more)


def resumed_records():
    end = replace(ended(), result=Result.STOPPED, at_unix_seconds=NOW + 16, run_seconds=16.0)
    resume = Resumed(job=JOB, epoch=1, at_unix_seconds=NOW + 600, reason="resumed")
    return submitted(), replace(starting(), at_unix_seconds=NOW), end, resume


@pytest.mark.parametrize("of_0_12_0", [{}, {"ended_unix_seconds": int(NOW) + 16}])
async def test_resumed_job_that_waits_is_not_shown_as_ended(of_0_12_0):
    job = row_of(*resumed_records(), queue_position=2, **of_0_12_0)

    markup = await pages_of(serving(job)).html(f"job={JOB}")

    assert figures(markup)["position"] == "2"
    assert "Ended" not in visible_text(markup)


async def test_time_in_the_queue_after_a_resume_is_no_run_time():
    cancel = replace(ended(), result=Result.STOPPED, is_final=True, at_unix_seconds=NOW + 1723)
    job = row_of(*resumed_records(), replace(cancel, reason="cancelled"))
    pages = pages_of(serving(job))

    assert figures(await pages.html(f"job={JOB}"))["run time"] == "16 s"
    assert "on n1. Cancelled" not in visible_text(await pages.html("view=jobs"))


async def test_moved_job_says_that_a_silent_nodes_part_is_missing():
    served = serving(replace(listed(JobView(job=migrated_job(110.0))), epoch=2))
    usage = UsagePage(rows=[UsageRow(Consumer("esnode", JOB, "a", "b"), Usage(gpu_seconds=3600))])
    served["/v1/report"] = build_report(UsageQuery(), [("n1", "r01", usage)], {"n2": "down"}, 0)

    text = visible_text(await pages_of(served).html(f"job={JOB}"))

    assert "Any moves, hours and energy on n2 are missing" in text
    assert "In at least 1.00 GPU-hours" in text


@pytest.mark.parametrize("exit_code", [0, 1])
def test_failure_names_a_gpu_that_was_lost(exit_code):
    job = JobTable([submitted(), starting()]).get(JOB)
    reason, fault = f"ended with code {exit_code}", FaultyGpus("1", is_lost=True).ended_text
    end = AttemptEnd(reason=reason, is_own=True, exit_code=exit_code, gpu_fault=fault)

    record = attempt_end_record(job, end, now_unix_seconds=NOW)

    assert record.reason == reason + "; GPU 1 was lost at that time" * exit_code


def test_job_of_a_slow_node_keeps_the_state_that_was_last_seen_and_needs_no_recovery():
    held = HeldBackup(backup=job_backups.backup(), has_spec=True)
    node = {"name": "n2", "node": "ab", "trouble": "no answer", "held_count": 1, "is_slow": True}

    job = held_job(held, is_slow=True, was_running=True)

    assert job.last_state == "running"
    assert "recover" not in " ".join((job.why, *missing_jobs([node])))


def sweep(reasons, **fields):
    row = describe_listed(row_of(submitted()))
    return [
        row | {"id": str(number), "name": f"sweep-{number}", "why": why} | fields
        for number, why in enumerate(reasons)
    ]


async def test_folded_row_does_not_give_one_jobs_reason_for_all():
    cluster = ListedCluster()
    for number in range(4):
        cluster.add(f"n{1 + number % 2}", f"sweep-{number}", reason=f"waits for stage{number + 1}")

    text = visible_text(await cluster.html("view=jobs"))

    assert "and 3 more" in text
    assert "Reasons differ; sweep-0: waits for stage1" in text


async def test_jobs_with_hidden_names_show_their_ids_and_are_not_folded():
    served = documents()
    jobs = sweep(["ended with code 3; worker.py of ana"] * 4, phase="ended", node_name="n1")
    listing = served["/v1/cluster/jobs"]
    failed = {"state": "failed", "why_code": "exited", "why_fields": {"exit_code": 3}}
    listing["jobs"] = [job | failed | {"id": f"{JOB[:-1]}{job['id']}"} for job in jobs]
    served["/v1/cluster/jobs"] = without_names(listing, CLUSTER_JOBS.document) | {"notice": "!"}
    pages = pages_of(served)

    text, of_user = [visible_text(await pages.html(f"view=jobs&user={one}")) for one in ("", "a")]

    assert all(f"{JOB[-8:-1]}{number}" in text for number in range(4))
    assert "Ended with code 3" in text
    assert "worker.py" not in text
    assert "Names are hidden" in of_user
    assert "No job is running" not in of_user


async def test_waiting_job_links_its_predecessors_and_shows_its_shared_memory():
    first, second = f"{JOB[:-1]}a", f"{JOB[:-1]}b"
    why = f"waits for 2 jobs, such as prep ({first}), which is running; also for job {second}"
    pages = pages_of(serving(row_of(submitted(), why=why, shared_mebibytes=6144)))

    markup = await pages.html(f"job={JOB}")

    assert all(f'href="?job={other}"' in markup for other in (first, second))
    assert "time limit" not in visible_text(markup)
    assert "Shared, with 6.0 GiB declared" in visible_text(markup)
    assert "6.0 GiB, shared" in visible_text(await pages.html("view=jobs"))


@pytest.mark.parametrize("seconds", [10, 200_000])
async def test_job_at_its_time_limit_counts_as_failed(seconds):
    end = replace(ended(), result=Result.STOPPED, reason=time_limit_reason(seconds))
    pages = pages_of(serving(row_of(submitted(), starting(), end)))

    assert '<tr id="ended-' in await pages.html("view=jobs&show=failed")


async def test_free_filter_includes_room_on_a_shared_gpu():
    served = documents()
    (gpu,) = served["/v1/cluster/gpus"]["gpus"]
    gpu |= {"availability": "in_use", "is_shared": True, "shared_left_bytes": 2**33}

    assert "Shared, 8.0 GiB left" in await pages_of(served).html("view=gpus&show=free")


@pytest.mark.parametrize("hides_names", [False, True])
async def test_each_job_of_a_shared_gpu_is_a_link_with_its_user(hides_names):
    served = documents()
    (job,), (gpu,) = served["/v1/cluster/jobs"]["jobs"], served["/v1/cluster/gpus"]["gpus"]
    names = ("(hidden)",) * 2 if hides_names else ("first", "second")
    served["/v1/cluster/jobs"]["jobs"] = [
        job | {"id": f"0000000{at}", "name": name, "user": f"user{at}"}
        for at, name in enumerate(names)
    ]
    gpu |= {"jobs": list(names), "job_ids": ["00000000", "00000001"], "users": ["user0", "user1"]}
    gpu |= {"is_shared": True, "shared_left_bytes": 2**33, "is_room_claimed": True}

    markup = await pages_of(served).html("view=gpus")

    first, second = ("00000000", "00000001") if hides_names else names
    assert f"{first} (user0), {second} (user1)" in visible_text(markup)
    assert 'href="?job=00000001"' in markup
    assert "8.0 GiB left, which a waiting job keeps from the jobs behind it" in visible_text(markup)


def test_caller_without_names_reads_why_a_job_waits_in_its_nodes_list():
    wait = Why.of(WhyCode.AWAITS_FOLDER)
    job = JobTable([submitted()]).get(JOB)
    summary = summarize(JobView(job=job, waits=("/home/ada does not answer",), wait_code=wait))

    assert without_names(summary, JobSummary)["waits"] == [wait.text]


def test_caller_without_names_gets_the_code_of_a_failed_readiness_probe():
    error = {"error": "no job 'secret' on this node", "code": "no-job"}

    assert without_names(error, JobReadiness) == {"error": "(hidden)", "code": "no-job"}

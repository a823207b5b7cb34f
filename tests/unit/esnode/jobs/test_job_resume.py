"""Tests which ended jobs `job resume` accepts, and which details of a failed job other users can
see.
"""

from dataclasses import replace

import pytest

from esnode.jobs.cluster.queries.listing_wire import listed
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.document import JobView, describe_job, summarize
from esnode.jobs.model.records import (
    ReclaimedByPeer,
    Result,
    StopPurpose,
    decode_record,
    encode_record,
)
from esnode.jobs.model.state import JobTable
from esnode.jobs.stopping import StopRequest, resume_record, stop_record
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB, NOW, ended, starting, stop_asked, submitted

STOPPED = (
    submitted(),
    starting(),
    stop_asked(purpose=StopPurpose.END),
    ended(result=Result.STOPPED, progress_lost="5 s"),
)
CANCEL = StopRequest(purpose=StopPurpose.CANCEL, by="alice", reason="")


def resume(records, may_restart=True):
    return resume_record(JobTable(records).get(JOB), "alice", NOW, may_restart=may_restart)


def test_a_resumed_job_and_its_lost_progress_survive_replay_and_compaction():
    job_table = JobTable(
        decode_record(encode_record(record)) for record in (*STOPPED, resume(STOPPED))
    )
    job = JobTable(job_table.snapshot_records(NOW)).get(JOB)
    assert (job.phase, job.result, job.gpus, job.progress_lost) == (Phase.QUEUED, None, (), "5 s")


@pytest.mark.parametrize(
    ("records", "cause"),
    [
        (STOPPED[:2], "is running"),
        ((*STOPPED[:2], ended()), "has succeeded"),
        ((*STOPPED[:2], stop_asked(), STOPPED[3]), "was cancelled"),
        (
            (submitted(), stop_record(JobTable([submitted()]).get(JOB), CANCEL, NOW)),
            "was cancelled",
        ),
        (
            (*STOPPED, ReclaimedByPeer(job=JOB, epoch=9, at_unix_seconds=NOW, to_node="ab")),
            "is gone",
        ),
    ],
)
def test_a_job_is_not_resumed_if_it_would_run_twice(records, cause):
    with pytest.raises(JobRefused, match=cause):
        resume(records)


def test_starting_over_needs_consent():
    with pytest.raises(JobRefused, match="--restart"):
        resume(STOPPED, may_restart=False)


def test_a_migration_does_not_override_a_stop():
    with pytest.raises(JobRefused, match="being stopped"):
        stop_record(JobTable(STOPPED[:3]).get(JOB), replace(CANCEL, purpose=StopPurpose.MOVE), NOW)


@pytest.mark.parametrize(
    "error", ["run --token SECRET: No such file or directory", "workdir: 'SECRET' is relative"]
)
def test_only_the_owner_sees_the_command_that_failed_to_start(error):
    view = JobView(job=replace(JobTable(STOPPED).get(JOB), reason=f"cannot start: {error}"))
    assert "SECRET" not in f"{summarize(view)} {listed(view)}"
    assert error in describe_job(view)["reason"]

"""A job's state transitions on one node. Those that would duplicate or lose it are rejected."""

from dataclasses import replace

import pytest

from esnode.jobs.model.job import InvalidJobTransition
from esnode.jobs.model.records import (
    Cancelled,
    JobExpired,
    Reclaimed,
    ReclaimedByPeer,
    Result,
    StopPurpose,
    decode_record,
    encode_record,
)
from esnode.jobs.model.state import JobTable
from esnode.model.job_states import Phase
from tests.support.builders.job_records import (
    JOB,
    NOW,
    declined,
    ended,
    handed,
    released,
    reowned,
    starting,
    stop_asked,
    stopped,
    submitted,
)


def phase_of(job_table):
    job = job_table.get(JOB)
    return None if job is None else job.phase


def test_a_job_is_queued_runs_and_ends():
    job_table = JobTable([submitted()])
    assert phase_of(job_table) is Phase.QUEUED

    job_table.apply(starting())
    assert phase_of(job_table) is Phase.RUNNING

    job_table.apply(ended(energy_joules=5.0, exit_code=0))
    job = job_table.get(JOB)
    assert (job.phase, job.result, job.energy_joules) == (Phase.ENDED, Result.SUCCEEDED, 5.0)


def test_preempted_job_is_requeued_and_its_usage_accumulates():
    job_table = JobTable([submitted(), starting(), stop_asked(purpose=StopPurpose.REQUEUE)])
    assert phase_of(job_table) is Phase.STOPPING

    job_table.apply(stopped(energy_joules=3.0, promised_by_unix_seconds=NOW + 60))
    job_table.apply(starting(attempt=2))
    job_table.apply(ended(energy_joules=4.0))

    job = job_table.get(JOB)
    assert (job.requeues_count, job.energy_joules) == (1, 7.0)


@pytest.mark.parametrize(
    ("records", "next_record"),
    [
        pytest.param([], starting(), id="start of an unknown job"),
        pytest.param([submitted()], submitted(), id="submitted twice"),
        pytest.param([submitted(), starting()], starting(attempt=2), id="started twice"),
        pytest.param([submitted(), starting(), ended()], starting(), id="started after its end"),
        pytest.param([submitted(), handed()], starting(epoch=2), id="started after its hand-over"),
        pytest.param([submitted(), handed()], starting(epoch=1), id="started by an old right"),
        pytest.param([submitted(), handed()], handed(epoch=3), id="handed over twice"),
        pytest.param([submitted(), starting()], handed(), id="handed over while it runs"),
        pytest.param(
            [submitted(), handed(), released()], reowned(), id="taken back from its owner"
        ),
        pytest.param([submitted(), handed()], reowned(epoch=2), id="an epoch that stands still"),
        pytest.param([declined(epoch=2)], submitted(epoch=2), id="accepted after it was declined"),
        pytest.param([submitted(epoch=3)], submitted(epoch=4), id="a second right to a held job"),
        pytest.param(
            [submitted(), starting(), stop_asked()], stop_asked(), id="cancelled a second time"
        ),
        pytest.param(
            [submitted(), handed()],
            Reclaimed(job=JOB, epoch=2, at_unix_seconds=NOW),
            id="reclaimed at the epoch of its other owner",
        ),
        pytest.param(
            [submitted(), starting(), ended()],
            ReclaimedByPeer(job=JOB, epoch=1001, at_unix_seconds=NOW, to_node="b"),
            id="reassigned after it has succeeded",
        ),
        pytest.param(
            [submitted(), starting()],
            Cancelled(job=JOB, epoch=1, at_unix_seconds=NOW, cancel_reason="by ada"),
            id="recorded as cancelled while it runs",
        ),
        pytest.param([submitted()], stopped(), id="queued again without having run"),
        pytest.param(
            [submitted()],
            JobExpired(job=JOB, epoch=1, at_unix_seconds=NOW),
            id="forgotten while it is wanted",
        ),
    ],
)
def test_transition_that_would_duplicate_or_lose_a_job_is_rejected(records, next_record):
    job_table = JobTable(records)
    before = list(job_table)

    with pytest.raises(InvalidJobTransition):
        job_table.check(next_record)
    with pytest.raises(InvalidJobTransition):
        job_table.apply(next_record)
    assert list(job_table) == before


def test_transferred_ownership_returns_with_a_higher_epoch():
    job_table = JobTable([submitted(), handed(), released()])
    assert phase_of(job_table) is Phase.GONE

    job_table.apply(submitted(epoch=3, from_node="cd" * 16))

    assert (phase_of(job_table), job_table.get(JOB).epoch) == (Phase.QUEUED, 3)


def test_unclaimed_ownership_returns_to_this_node():
    job_table = JobTable([submitted(), handed(), reowned()])

    assert (phase_of(job_table), job_table.get(JOB).epoch) == (Phase.QUEUED, 3)
    job_table.apply(starting(epoch=3))


HISTORIES = [
    pytest.param([submitted()], id="queued"),
    pytest.param([submitted(), starting()], id="running"),
    pytest.param([submitted(), starting(), stop_asked()], id="stopping"),
    pytest.param([submitted(), starting(), stop_asked(), ended()], id="ended"),
    pytest.param([submitted(), handed()], id="handed"),
    pytest.param([declined()], id="declined"),
]


@pytest.mark.parametrize("records", HISTORIES)
def test_compacted_job_table_equals_the_original(records):
    job_table = JobTable(records)

    summed = [decode_record(encode_record(record)) for record in job_table.snapshot_records(NOW)]

    assert list(JobTable(summed)) == list(job_table)


@pytest.mark.parametrize("records", HISTORIES)
def test_journal_records_round_trip(records):
    assert [decode_record(encode_record(record)) for record in records] == records


def test_newer_record_is_decoded_ignoring_unknown_fields():
    data = encode_record(submitted()).replace(b'"uid"', b'"colour":"red","uid"')

    assert decode_record(data) == submitted()


def test_job_compacted_by_a_newer_version_is_readable():
    """After a rollback, an agent can read the jobs that a newer version stored with
    unknown fields.
    """
    job_table = JobTable([submitted(), starting(), stop_asked()])
    (summed,) = job_table.snapshot_records(NOW)
    later = summed.state.replace('"uid"', '"colour":"red","uid"').replace('"by"', '"why":1,"by"')
    later = later.replace('"attempt"', '"shape":"round","attempt"')

    assert list(JobTable([replace(summed, state=later)])) == list(job_table)


def test_stopped_job_that_was_recovered_elsewhere_cannot_be_resumed_here():
    """A stopped job that another node has recovered cannot be resumed here, because that would
    start a second copy.
    """
    table = JobTable([submitted(), starting(), ended(result=Result.INTERRUPTED)])
    assert table.get(JOB).is_resumable

    table.apply(ReclaimedByPeer(job=JOB, epoch=1001, at_unix_seconds=NOW, to_node="b"))

    assert phase_of(table) is Phase.GONE
    assert not table.get(JOB).is_resumable


def test_unreadable_job_is_an_error_and_not_an_absent_job():
    """An unreadable job record raises an error.

    Replaying the job journal must not drop a job or its spec silently.
    """
    (snapshot,) = JobTable([submitted()]).snapshot_records(NOW)

    for record in (replace(snapshot, state="{}"), replace(submitted(), spec="{")):
        with pytest.raises(InvalidJobTransition, match="cannot be read"):
            JobTable().apply(record)

"""A job remembers that one of its processes was killed, and whether its resume will be exact.

Both facts survive a stop, and a migration to another node.
"""

import pytest

from cluster.base.structs import replace
from esnode.jobs.cluster.queries.listing_wire import describe_listed, listed
from esnode.jobs.document import JobView, describe_job
from esnode.jobs.migration.job_wire import decode_job, encode_job
from esnode.jobs.model.checkpoint_evidence import TrainingProgress
from esnode.jobs.model.outcome import attempt_end_record
from esnode.jobs.model.records import Resumed, StopPurpose, decode_record, encode_record
from esnode.jobs.model.state import JobTable
from esnode.jobs.process.adapters import AttemptStatus
from esnode.jobs.process.runner import end_of
from esnode.sdk.why.job_rows import needs_reason
from esnode.views.text.jobs.why import job_line
from tests.support.builders import job_records as records
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.builders.job_records import JOB, NOW, SPEC

KILLED = "out of memory: the kernel killed one of the job's processes, so its results may be"
SAVING = replace(SPEC, checkpoint="app", is_instrumented=True)


def after_attempt(spec=SPEC, *, stop=None, history=None, exit_code=0, **observed):
    """Run one attempt of a job, and return the node's jobs as they are read back from its disk."""
    table = JobTable([records.submitted(spec=spec, history=history), records.starting()])
    if stop:
        table.apply(records.stop_asked(purpose=stop))
    status = AttemptStatus(
        is_supervised=False,
        is_running=False,
        is_ended=True,
        exit_code=exit_code,
        end="stopped" if stop else "exited",
        **observed,
    )
    job = table.get(JOB)
    record = attempt_end_record(job, end_of(status, job), now_unix_seconds=NOW)
    table.apply(decode_record(encode_record(record)))
    return JobTable(table.snapshot_records(NOW))


def shown(table):
    return describe_job(JobView(job=table.get(JOB)))


def migrated_history(table):
    return decode_job(encode_job(table.get(JOB), NOW)).history


@pytest.mark.parametrize(
    ("is_killed", "is_of_0_11_0", "state"),
    [(False, False, "succeeded"), (True, False, "failed"), (True, True, "succeeded")],
)
def test_job_that_lost_a_process_fails_despite_its_exit_code(is_killed, is_of_0_11_0, state):
    table = after_attempt(is_out_of_memory=is_killed, may_survive_oom_kill=is_of_0_11_0)

    job = shown(table)
    (from_peer,), _ = decode_job_list(encode_job_list([listed(JobView(job=table.get(JOB)))], 0))
    row = describe_listed(from_peer) | {"node_name": "n1"}
    assert (job["state"], job["exit_code"]) == (state, 0)
    texts = (job["reason"], job["oom_warning"] or "", row["why"], job_line(row))
    assert [KILLED in text for text in texts] == [is_killed] * 4
    assert needs_reason(row) is is_killed


@pytest.mark.parametrize("stop", [None, StopPurpose.END])
def test_unsuccessful_job_names_the_kill_once_until_it_is_resumed(stop):
    table = after_attempt(stop=stop, exit_code=137, is_out_of_memory=True)
    assert shown(table)["reason"].count("out of memory") == 1

    table.apply(Resumed(job=JOB, epoch=1, at_unix_seconds=NOW, reason=""))
    assert shown(table)["oom_warning"] is None


@pytest.mark.parametrize(("spec", "state"), [(SAVING, "failed"), (SPEC, "succeeded")])
def test_kill_before_a_migration_counts_unless_the_job_starts_over(spec, state):
    first = after_attempt(spec, stop=StopPurpose.MOVE, is_out_of_memory=True)

    job = shown(after_attempt(spec, history=migrated_history(first)))

    assert (job["state"], KILLED in job["reason"]) == (state, state == "failed")


@pytest.mark.parametrize(
    ("stop", "reported", "saved_step", "verdict"),
    [
        (StopPurpose.END, "exact", 24, "exact"),
        (StopPurpose.REQUEUE, "approximate", 24, "approximate"),
        (StopPurpose.END, "starts_over", None, "starts_over"),
        (StopPurpose.END, "exact", None, None),
        (StopPurpose.CANCEL, "exact", 24, None),
        (None, "exact", 24, None),
    ],
)
def test_stopped_job_keeps_its_verdict(stop, reported, saved_step, verdict):
    training = TrainingProgress(
        step=24, saved_step=saved_step, verdict=reported, verdict_reason="the cause"
    )

    table = after_attempt(SAVING, stop=stop, exit_code=1, training=training)

    checkpoint = shown(table)["checkpoint"]
    assert (checkpoint["verdict"], checkpoint["verdict_reason"]) == (
        verdict,
        verdict and "the cause",
    )


def test_verdict_survives_a_migration_and_a_stop_before_the_first_step():
    training = TrainingProgress(step=24, saved_step=24, verdict="exact")
    first = after_attempt(SAVING, stop=StopPurpose.MOVE, training=training)

    second = after_attempt(SAVING, stop=StopPurpose.END, history=migrated_history(first))

    assert shown(second)["checkpoint"]["verdict"] == "exact"

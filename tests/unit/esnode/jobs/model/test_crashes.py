"""If a job's node crashes three times while the job makes no progress, the job is put on hold."""

import pytest

from cluster.base.structs import replace
from esnode.jobs.model.outcome import (
    MACHINE_RESTARTED,
    SHUT_DOWN,
    SUPERVISOR_GONE,
    AttemptEnd,
    attempt_end_record,
)
from esnode.jobs.model.records import Result, decode_record, encode_record
from esnode.jobs.model.state import JobTable
from esnode.jobs.stopping import resume_record
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB, NOW, SPEC, starting, submitted

SAVES = replace(SPEC, checkpoint="app")
SERVES = replace(SPEC, restart_policy="always")
CRASH = AttemptEnd(reason=MACHINE_RESTARTED, is_own=False)
KILL = AttemptEnd(reason=SUPERVISOR_GONE, is_own=False)
SHUTDOWN = AttemptEnd(reason=SHUT_DOWN, is_own=False)
CRASH_AFTER_SAVE = replace(CRASH, has_ever_saved=True)
CRASH_AFTER_A_DAY = replace(CRASH, run_seconds=86400.0)


def after(table, ends):
    """Return the node's jobs after one job's attempts have ended in these ways.

    Between attempts, the jobs are written to disk in compacted form and read back.
    """
    for end in ends:
        table.apply(starting(attempt=table.get(JOB).attempt + 1))
        record = attempt_end_record(table.get(JOB), end, now_unix_seconds=NOW)
        table.apply(decode_record(encode_record(record)))
        table = JobTable(table.snapshot_records(NOW))
    return table


@pytest.mark.parametrize(
    ("spec", "ends", "is_held"),
    [
        (SAVES, [CRASH] * 2, False),
        (SAVES, [CRASH] * 3, True),
        (SAVES, [CRASH, KILL, SHUTDOWN, CRASH], True),
        (SAVES, [SHUTDOWN] * 9, False),
        (SAVES, [CRASH, CRASH, CRASH_AFTER_SAVE] * 3, False),
        (SAVES, [CRASH_AFTER_A_DAY] * 3, True),
        (SERVES, [CRASH] * 3, True),
        (SERVES, [CRASH_AFTER_A_DAY] * 9, False),
    ],
)
def test_three_crashes_without_progress_hold_a_job(spec, ends, is_held):
    job = after(JobTable([submitted(spec=spec)]), ends).get(JOB)

    assert job.result is (Result.INTERRUPTED if is_held else None)
    assert ("held after 3 crashes" in job.reason) == is_held


def test_a_resume_resets_the_count():
    table = after(JobTable([submitted(spec=SAVES)]), [CRASH] * 3)
    table.apply(resume_record(table.get(JOB), "alice", NOW, may_restart=False))

    assert after(table, [CRASH] * 2).get(JOB).phase is Phase.QUEUED


def test_the_count_moves_with_the_job():
    history = after(JobTable([submitted(spec=SAVES)]), [CRASH] * 2).get(JOB).history

    job = after(JobTable([submitted(spec=SAVES, history=history)]), [CRASH]).get(JOB)
    assert job.result is Result.INTERRUPTED

"""If a job could not be started, the reason may name private paths, which are hidden from other
users.

Such a reason is recognized by a flag, and by its wording only in data from older versions.
"""

import pytest

from cluster.base.structs import replace
from esnode.jobs.model.outcome import AttemptEnd, attempt_end_record
from esnode.jobs.model.records import Result, decode_record, encode_record
from esnode.jobs.model.state import JobTable
from esnode.jobs.process.adapters import AttemptStatus
from tests.support.builders.job_records import JOB, NOW, ended, starting, submitted


def test_reworded_refusal_is_still_redacted():
    records = [submitted(), starting()]
    end = AttemptEnd(reason="exec failed: /secret/run", is_own=True, is_refused=True)
    record = attempt_end_record(JobTable(records).get(JOB), end, now_unix_seconds=NOW)
    job = JobTable([*records, decode_record(encode_record(record))]).get(JOB)
    assert job.public_reason == "cannot start: see `esnode job show`"


def test_older_record_is_redacted_by_its_prefix():
    job = JobTable([submitted(), starting(), ended(result=Result.FAILED)]).get(JOB)
    older = replace(job, reason="cannot start: /secret/run: Permission denied")
    assert older.public_reason == "cannot start: Permission denied"


@pytest.mark.parametrize(
    ("fields", "refusal"),
    [
        ({"end": "reworded", "start_error": "a: b"}, "a: b"),
        ({"end": "cannot start: a: b"}, "a: b"),
        ({"end": "exited"}, ""),
    ],
)
def test_refusal_is_read_from_new_and_older_supervisors(fields, refusal):
    status = AttemptStatus(is_supervised=False, is_running=False, is_ended=True, **fields)
    assert status.refusal == refusal

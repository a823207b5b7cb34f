"""The journal keeps the outcomes of a job's predecessors."""

import json
import random

from esnode.jobs.model.ids import make_job_id
from esnode.jobs.model.records import PredecessorsEnded, Submitted, decode_record, encode_record
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.spec_values import PREDECESSORS_MAX
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_spec import encode_stored_spec

JOB, *OTHERS = (make_job_id(0.0, random.Random(seed)) for seed in range(PREDECESSORS_MAX + 1))


def test_the_longest_list_shrinks_across_restarts_and_the_age_counts_from_its_end():
    spec = spec_of({"name": "a", "command": ["true"], "after": OTHERS})
    common = {"job": JOB, "epoch": 1}
    records = [
        Submitted(
            **common,
            at_unix_seconds=1.0,
            spec=encode_stored_spec(spec),
            uid=1,
            gid=1,
            waits_since_unix_seconds=1.0,
        ),
        PredecessorsEnded(**common, at_unix_seconds=5.0, predecessors=tuple(OTHERS[1:])),
    ]
    stored = list(map(encode_record, records))
    table = JobTable(JobTable(map(decode_record, stored)).snapshot_records(6.0))

    assert json.loads(stored[1])["kind"] == "settled", "0.11.0 refuses an unknown kind"
    assert table.get(JOB).spec.after == (OTHERS[0],)
    job = table.apply(PredecessorsEnded(**common, at_unix_seconds=9.0, predecessors=(OTHERS[0],)))
    assert (job.awaits_predecessors, job.requeued_unix_seconds) == (False, 9.0)

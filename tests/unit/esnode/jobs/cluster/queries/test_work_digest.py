"""`cluster status` starts with the slowdown of the cluster's jobs.

That figure ignores the first seconds of each job, and nothing else.
"""

import pytest

from cluster.base.structs import replace
from esnode.jobs.cluster.queries.listing_wire import listed
from esnode.jobs.cluster.queries.work_digest import without_start_up_speed, work_digest
from esnode.jobs.document import JobView
from esnode.jobs.model.job import Job
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB, SPEC


@pytest.mark.parametrize(("started", "speed"), [(997, None), (900, 34), (5000, 34), (None, 34)])
def test_only_a_jobs_first_seconds_are_left_out(started, speed):
    row = listed(JobView(job=Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=SPEC)))
    row = replace(row, speed_percent=34, started_unix_seconds=started)

    assert work_digest([without_start_up_speed(row, 1000.0)]).lowest_speed_percent == speed

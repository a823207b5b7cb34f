"""Defines a job that is running on the local node, as input for tests."""

from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec import JobSpec
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB

SPEC = JobSpec(name="work", command=("python", "train.py"), environment=(("A", "b"),))
JOB_HERE = Job(
    id=JOB,
    epoch=2,
    phase=Phase.RUNNING,
    spec=SPEC,
    owner=Owner(uid=1000, gid=100, groups=(100, 44), user="alice"),
    attempt=3,
)

"""What `job submit` and `job show` say about a job."""

import pytest

from esnode.cli.jobs.submit.summary import summary_line
from esnode.cli.jobs.views import job_facts
from esnode.jobs.document import JobView, describe_job
from esnode.jobs.model.spec_parser import spec_of
from tests.support.builders.job_backups import job


@pytest.mark.parametrize(
    ("given", "shown"),
    [("6GB", "6 GB"), ("1.5G", "1.5 GB"), ("500MB", "500 MB"), ("6GiB", "6.0 GiB")],
)
def test_a_shared_jobs_memory_is_shown_in_the_users_unit(given, shown):
    devices = {"gpu": 1, "gpu_memory": given, "shared": True}
    spec = spec_of({"name": "eval", "command": ["true"], "devices": devices})

    line = summary_line(spec, {}, has_chosen_gpus=True)

    assert line.startswith(f"eval gets {shown} of a shared GPU")


def test_a_jobs_address_is_shown_once():
    document = describe_job(JobView(job=job())) | {"address": "gpu-01:8000"}

    assert job_facts(document).count(("address", "gpu-01:8000")) == 1

"""A running job is marked as unable to resume only after it has had time to show that it can."""

from dataclasses import replace

import pytest

from esnode.cli.jobs.views import job_facts
from esnode.jobs.document import JobView, describe_job
from esnode.jobs.inventory.pace import Training
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.state import JobTable
from esnode.jobs.process.adapters import AttemptStatus
from tests.support.builders.job_records import JOB, starting, submitted


@pytest.mark.parametrize(
    ("run_seconds", "training", "is_warned"),
    [
        (17, None, False),
        (17, Training(step=4, steps_per_second=4.0), False),
        (30, Training(step=60, steps_per_second=4.0), True),
        (61, None, True),
    ],
)
def test_steps_that_are_counted_before_the_hook_has_reported_give_no_warning(
    run_seconds, training, is_warned
):
    spec = spec_of({"name": "a", "command": ["train"], "checkpoint": {"class": "app"}})
    job = replace(JobTable([submitted(), starting()]).get(JOB), spec=spec)
    seen = AttemptStatus(
        is_supervised=True,
        is_running=True,
        is_ended=False,
        saves_on_request=False,
        run_seconds=run_seconds,
    )

    document = describe_job(JobView(job=job, seen=seen, training=training))

    assert (document["resume_warning"] is not None) == is_warned


@pytest.mark.parametrize(
    ("attempt", "added", "is_warned"),
    [(1, "", False), (2, "", True), (2, "-r", False), (2, None, False)],
)
def test_later_start_without_its_resume_arguments_is_shown(attempt, added, is_warned):
    checkpoint = {"class": "app", "resume_args": "-r"}
    spec = spec_of({"name": "a", "command": ["train"], "checkpoint": checkpoint})
    job = replace(JobTable([submitted(), starting()]).get(JOB), spec=spec, attempt=attempt)
    seen = AttemptStatus(is_supervised=True, is_running=True, is_ended=False, added_arguments=added)

    facts = job_facts(describe_job(JobView(job=job, seen=seen)))

    assert ("matched no checkpoint" in str(facts)) == is_warned

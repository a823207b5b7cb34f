"""A wait and a resume select the same runs whatever the nodes' clocks say."""

from types import SimpleNamespace

import pytest

from esnode.sdk.jobs import job_selection, resume_selection, wait_selection
from esnode.sdk.jobs.run_selection import Recipe
from tests.support.fakes.agent_api import found_jobs

NOW = 1_800_000_000
HOUR = 3600
SESSION = SimpleNamespace(endpoint=None, endpoint_for=lambda **_: None)
LEADS = [0, 600, -600, 3 * HOUR, -3 * HOUR]


def record(job_id, node, lead, submitted_age, ended_age=None, **changes):
    """A failed job, or a running one. The node's clock is `lead` seconds ahead."""
    clock = NOW + lead
    return {
        "id": job_id,
        "name": "train",
        "user": "ada",
        "node": node,
        "node_name": node,
        "phase": "running" if ended_age is None else "ended",
        "state": "running" if ended_age is None else "failed",
        "submitted_unix_seconds": clock - submitted_age,
        "decided_unix_seconds": None if ended_age is None else clock - ended_age,
        "clock_unix_seconds": clock,
    } | changes


@pytest.fixture(params=["wait", "resume"])
def counts_failure(request, monkeypatch):
    def counts(*records):
        found = found_jobs(list(records), clock_unix_seconds=NOW)
        for module in wait_selection, job_selection:
            monkeypatch.setattr(module, "find_jobs", lambda *_, **__: found)
        for module in wait_selection, resume_selection:
            monkeypatch.setattr(module, "fetch_recipe", lambda _: Recipe(True, "same work"))
        if request.param == "wait":
            jobs = wait_selection.select_for_wait(SESSION, []).jobs
        else:
            jobs = resume_selection.select_for_resume(SESSION, ["*"]).jobs
        return "failed" in [job.id for job in jobs]

    return counts


@pytest.mark.parametrize("lead", LEADS)
@pytest.mark.parametrize(("ended_age", "counts"), [(10, True), (100, False), (2 * HOUR, False)])
def test_failure_counts_only_if_it_overlapped_the_other_run(
    counts_failure, lead, ended_age, counts
):
    for own_lead, other_lead in (lead, 0), (0, lead):
        failed = record("failed", "n1", own_lead, ended_age + 60, ended_age)

        assert counts_failure(failed, record("other", "n2", other_lead, 60)) == counts


@pytest.mark.parametrize("lead", LEADS)
@pytest.mark.parametrize(("ended_age", "counts"), [(10, True), (100, False)])
def test_moved_job_keeps_the_submission_time_of_its_first_node(
    counts_failure, lead, ended_age, counts
):
    sent = record("other", "n2", lead, 60, phase="gone", epoch=2)
    arrived = record("other", "n1", 0, 60 - lead, from_node="n2", epoch=2)

    assert counts_failure(record("failed", "n1", 0, 200, ended_age), sent, arrived) == counts


def test_submission_in_the_future_hides_no_failure(counts_failure):
    """The job's first node, whose clock is ahead, has not answered."""
    arrived = record("other", "n1", 0, -3 * HOUR, from_node="n2", epoch=2)

    assert counts_failure(record("failed", "n1", 0, 60, 10), arrived)

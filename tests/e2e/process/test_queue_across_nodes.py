"""A user can cancel stopped jobs by name or by state from any node, and not only from the job's
own.
"""

import json
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import eventually, forked_commands
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = [pytest.mark.process, pytest.mark.slow]
HERE, THERE, THIRD = "gpu-01", "gpu-02", "gpu-03"


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--hardware=simulated:h100x1",))
        rack.form()
        with forked_commands():
            yield rack


def submit(rack, on, name, *options):
    script = f"echo {name} >> {rack.output}; sleep 600"
    words = "job", "submit", "--json", f"--name={name}", *options, "--", "sh", "-c", script
    return json.loads(rack.run(*words, on=on))["id"]


def test_stopped_jobs_are_cancelled_by_name_or_state_from_any_node(rack):
    def run(command, **options):
        return " ".join(rack.run(*command.split(), with_stderr=True, **options).split())

    jobs = [submit(rack, HERE, name, f"--node={THERE}") for name in ("q1", "q2", "q3")]
    for job in jobs:
        rack.wait_for(job, THERE)
    run("job stop --wait q1 q2 q3")

    assert f"q1 {THERE}" in run("migrations q1", on=THIRD)
    assert f"job where {jobs[0]}" in run("job reclaim q1 --yes", on=THIRD, code=1)
    assert "no job was cancelled" in run("job cancel q1 absent", code=1)
    assert "is cancelled" in run("job cancel q1")
    assert f"({jobs[0]}): cancelled" in run("job wait q1", code=1)
    remedy = "2 resumable jobs remain; cancel with `esnode job cancel --state stopped 'q*'`"
    assert remedy in run("job cancel q*", code=1)
    submit(rack, HERE, "q4")
    eventually(lambda: run("job cancel --dry-run q*"))  # the listing is cached
    assert run("job cancel q*") == f"1 job cancelled note: {remedy}"
    assert "2 jobs cancelled" in run("job cancel --state stopped q*")
    assert all(rack.job(THERE, job)["is_cancelled"] for job in jobs)

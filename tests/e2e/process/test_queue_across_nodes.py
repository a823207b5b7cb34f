"""Commands and the queue's order, for jobs on another node than the user's."""

import json
import signal
import time
from contextlib import ExitStack

import pytest

from tests.support.harness.agents import eventually, forked_commands, wait_until
from tests.support.harness.job_agents import end_all
from tests.support.harness.migration_racks import MovingRack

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


@pytest.mark.parametrize("slow_nodes", [(THERE,), (THERE, THIRD)], ids=["one", "all"])
def test_restarted_node_waits_for_the_queue_of_a_slow_peer(rack, slow_nodes):
    def started():
        return [name for name in rack.output.read_text().split() if name != "busy"]

    for node in rack.names:
        rack.wait_for(submit(rack, node, "busy", "--gpus=1", f"--node={node}"), node)
    submit(rack, HERE, "low", "--gpus=1", "--priority=2")
    submit(rack, THERE, "high", "--gpus=1")
    rack.agents[HERE].end(signal.SIGKILL)
    end_all(rack.state_dir(HERE))

    with ExitStack() as pauses:
        for node in slow_nodes:
            pauses.enter_context(rack.paused(node))
        rack.start(HERE)
        time.sleep(5)  # the fault itself: longer than a new queue waits for its peers

    wait_until(started, seconds=60, why="a waiting job starts")
    assert started() == ["high"]

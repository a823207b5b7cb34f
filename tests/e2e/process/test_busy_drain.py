"""On three real agents whose GPUs are all busy, a job leaves a drained node before others start."""

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"


@pytest.mark.slow
def test_freed_gpu_goes_to_the_job_that_must_leave(tmp_path: Path) -> None:
    def submit(node: str, name: str, *options: str) -> str:
        words = ("job", "submit", "--json", f"--name={name}", *options, "--", "sleep", "600")
        return str(json.loads(rack.run(*words, on=node))["id"])

    def why(job: str) -> str:
        return " ".join(rack.run("why", job).split())

    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.form()
        rack.wait_for(submit(TWO, "wide", "--gpus=2", f"--node={TWO}"), TWO)
        for name in ("ends", "stays"):
            rack.wait_for(submit(THREE, name, "--gpus=1", f"--node={THREE}"), THREE)
        leaving = rack.submit(ONE, "priority: 8\n")
        rack.wait_for(leaving, ONE)
        rack.wait_for(submit(ONE, "pinned", "--gpus=1", f"--node={ONE}"), ONE)
        low = submit(ONE, "low", "--gpus=1", "--priority=1")

        def low_states() -> set[str | None]:
            return {rack.job(node, low).get("state") for node in (TWO, THREE)} - {None}

        rack.run("cluster", "drain", ONE, "--wait=0s")
        wait_until(lambda: low_states() == {"queued"}, seconds=30, why="the queued job leaves")
        wait_until(lambda: "position 1 in the queue" in why(leaving), seconds=30, why="the claim")
        wait_until(lambda: "behind counter of" in why(low), seconds=30, why="the reason")
        assert rack.running_at(leaving) == [ONE]
        rack.run("job", "cancel", "ends", on=THREE)

        rack.wait_for(leaving, THREE)
        rack.wait_for_runs(2)
        assert low_states() == {"queued"}

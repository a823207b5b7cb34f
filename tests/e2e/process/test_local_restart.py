"""On a node that is in no cluster, a job on an overheating GPU restarts on another GPU once one is
free.
"""

from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.hardware.nvml_agents import wait_for_ups
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
NODE = "gpu-01"


@pytest.mark.slow
def test_hot_job_restarts_once_a_gpu_is_free_and_why_explains_the_wait(tmp_path):
    def wait_for_why(name, text):
        def is_explained():
            done = run_esnode(tmp_path, f"--state-dir={rack.state_dir(NODE)}", "why", name)
            return text in " ".join(done.stdout.split()).partition(f"{name} is not moved: ")[2]

        wait_until(is_explained, seconds=120, why=text)

    def wait_until_running(job):
        wait_until(lambda: rack.job(NODE, job)["state"] == "running", seconds=60, why="the start")
        return rack.job(NODE, job)["gpus"][0]

    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack, ("--control-mode=enforce", "--control-settle=1s"))
        wait_for_ups(rack.start(NODE), True, True)
        (tmp_path / "local").mkdir()
        job = rack.submit(NODE, f"workdir: {tmp_path / 'local'}\n")
        hot = wait_until_running(job)
        state = f"--state-dir={rack.state_dir(NODE)}"
        run_esnode(tmp_path, state, "job", "submit", "--gpus=1", "--", "sleep", "600")
        rack.run("simulated", "heat", hot, "--cooling-ratio", "0.15")

        wait_for_why("counter", "it cannot restart on this node")
        assert len(rack.verified_runs()) == 1
        rack.run("job", "cancel", "sleep")

        rack.wait_for_runs(2, seconds=90)
        assert wait_until_running(job) != hot
        steps = [line.split()[1] for line in rack.output.read_text().splitlines()]
        assert steps.count("1") == 1
        wait_until(
            lambda: "stopped to restart on this node" in rack.run("why", "counter", "--json"),
            seconds=30,
            why="the audit entry",
        )

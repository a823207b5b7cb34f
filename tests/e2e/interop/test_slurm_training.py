"""Four real agents cap one synchronous Slurm job, and one of them has a slow disk."""

import json
from contextlib import ExitStack

import pytest

from tests.support.builders.training_cases import NODE_BUDGET_WATTS, training_case, training_job
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.third_party.slurm import slurm_cluster
from tests.support.harness.training.training_racks import SLURM_NODES, SlurmTrainingRack

pytestmark = pytest.mark.process
STEPS = 200


@pytest.mark.slow
def test_slurm_job_beside_a_slow_disk_outruns_static_caps_within_the_bound(tmp_path):
    stages = training_job("train", 0, 1, 2, 3, node_work=(1, 0.85, 0.9, 0.9))
    with slurm_cluster(nodes=SLURM_NODES, gpus=8) as slurm, ExitStack() as stack:
        rack = SlurmTrainingRack(slurm, tmp_path, stack, training_case(stages, nodes=4))
        rack.form()
        rack.set_budget(4 * NODE_BUDGET_WATTS)
        job = rack.start_job()

        def gain_points():
            rack.wait_for_steps(max(STEPS, len(rack.limits) + 20))
            ours, static = rack.speeds_percent(rack.limits[-STEPS:])
            return ours - static

        def explain(*words):
            return run_esnode(tmp_path, "why", job, *words, "--state-dir", rack.state_dir("n2"))

        wait_until(lambda: gain_points() > 2, seconds=300, why="the slowest stage to get watts")
        wait_until(
            lambda: " MHz: throttled by its power limit." in " ".join(explain().stdout.split()),
            seconds=120,
            why="`why` to name the slowest GPU",
        )

        assert "slowest_gpu" in json.loads(explain("--json").stdout)
        assert max(map(sum, rack.limits)) <= rack.allowed_limits_watts

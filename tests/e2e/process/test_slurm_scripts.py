"""The command that esnode suggests for a Slurm script does what `sbatch` would."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.harness.agent.agents import running_agent
from tests.support.harness.jobs.job_agents import end_all

pytestmark = pytest.mark.process

SCRIPT = """#!/bin/bash
#SBATCH --gres=gpu:2
#SBATCH --array=0-2
cd $SLURM_SUBMIT_DIR
exec >result$SLURM_ARRAY_TASK_ID
echo "$1 $SLURM_ARRAY_TASK_COUNT ${SLURM_JOB_ID:-none} $CUDA_VISIBLE_DEVICES"
"""


def test_suggested_command_runs_each_task_with_its_gpus_in_the_callers_directory(tmp_path):
    project = tmp_path / "my project"
    project.mkdir()
    (project / "train.sh").write_text(SCRIPT)

    def shell(line):
        variables = {
            "PATH": f"{os.path.dirname(sys.executable)}:{os.defpath}",
            "HOME": str(tmp_path),
            "ESNODE_STATE_DIR": str(agent.state_dir),
        }
        command = ["bash", "-c", line]
        return subprocess.run(
            command, cwd=project, env=variables, capture_output=True, text=True, check=False
        )

    try:
        with running_agent(tmp_path, "--hardware=simulated:h100x2") as agent:
            refused = shell("esnode job submit --wait -- bash train.sh '50% $done'")
            assert refused.returncode == 2, refused.stderr
            done = shell(re.search("`(.*)`", refused.stderr)[1])
    finally:
        end_all(tmp_path / "agent-state")

    assert done.returncode == 0, done.stderr
    assert "#SBATCH" not in done.stderr
    for index in range(3):
        assert re.fullmatch(
            r"50% \$done 3 none \S+,\S+\n", (project / f"result{index}").read_text()
        )

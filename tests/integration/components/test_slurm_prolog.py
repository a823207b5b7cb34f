"""Tests esnode's Slurm prolog, which checks that the node's power cap is in force before a job
starts.

It must also find Slurm's commands if they are installed outside the PATH.
"""

import shutil
import subprocess
import sys

import pytest

from tests.support.harness.agent.agents import (
    REPOSITORY,
    clean_environment,
    running_agent,
    wait_until,
)


def test_prolog_drains_through_slurm_bin_path(tmp_path):
    prefix = tmp_path / "opt slurm"
    prefix.mkdir()
    scripts = {
        tmp_path / "esnode": f'[ "$1" = power ] && exit 1; exec {sys.executable} -m esnode "$@"',
        prefix / "sinfo": "echo idle",
        prefix / "scontrol": f'echo "$@" > {tmp_path}/update',
    }
    for path, script in scripts.items():
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
    (tmp_path / "esnode.toml").write_text(f'slurm_bin_path = "{prefix}"\n')
    environment = clean_environment(tmp_path, PATH=str(tmp_path), SLURMD_NODENAME="s1")

    done = subprocess.run(
        [REPOSITORY / "deploy/slurm/prolog.sh"], env=environment, cwd=tmp_path, check=False
    )

    assert done.returncode == 1
    assert "State=DRAIN Reason=esnode: power-gate" in (tmp_path / "update").read_text()


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
@pytest.mark.parametrize("is_open", [True, False])
def test_prolog_starts_the_command_unless_the_agent_confirms_an_open_gate(tmp_path, is_open):
    (tmp_path / "curl").symlink_to(shutil.which("curl"))
    (tmp_path / "esnode").write_text(f"#!/bin/sh\n: > {tmp_path}/asked\n")
    (tmp_path / "esnode").chmod(0o755)
    flags = ("--hardware=simulated:h100x2", *(() if is_open else ("--power-budget-racks=r01",)))
    with running_agent(tmp_path, *flags) as agent:
        state = "ok" if is_open else "gate-closed"
        wait_until(
            lambda: agent.get("/readyz?gate=1").json()["status"] == state, seconds=60, why=state
        )
        environment = clean_environment(
            tmp_path, PATH=str(tmp_path), ESNODE_STATE_DIR=str(agent.state_dir)
        )

        subprocess.run([REPOSITORY / "deploy/slurm/prolog.sh"], env=environment, check=True)

    assert (tmp_path / "asked").exists() is not is_open

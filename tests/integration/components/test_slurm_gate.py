"""Runs the command of the systemd unit that holds slurmd at boot, with the unit's variables."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.support.harness.agent.agents import REPOSITORY, clean_environment, running_agent


def run_unit(tmp_path, settings):
    """Run the unit on a node with a budget marker, whose `esnode.env` has these settings."""
    unit = (REPOSITORY / "deploy/systemd/esnode-slurm-gate.service").read_text()
    unit = unit.replace("/var/lib/", f"{tmp_path}/").replace("--timeout 1m", "--timeout 20s")
    variables = dict(re.findall(r"^Environment=(\w+)=(.*)", unit, re.MULTILINE))
    if "\nEnvironmentFile=-/etc/esnode/esnode.env\n" in unit:
        variables |= settings
    (tmp_path / "esnode-budget").mkdir()
    (tmp_path / "esnode-budget/marker.json").touch()
    scripts = {"esnode": f'exec {sys.executable} -m esnode "$@"', "sleep": "kill $PPID"}
    for name, script in scripts.items():  # `sleep` ends the unit, which would retry for ever
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    command = re.search(r"^ExecStart=(.*)", unit, re.MULTILINE)[1].replace("$$", "$")
    environment = clean_environment(tmp_path, PATH=f"{tmp_path}:/usr/bin:/bin", **variables)
    return subprocess.run(
        shlex.split(command), env=environment, cwd=tmp_path, capture_output=True, text=True
    )


@pytest.mark.parametrize("mistake", [{}, {"ESNODE_SCRAPE_INTERVAL": "x"}], ids=["valid", "invalid"])
def test_gate_finds_the_agent_by_the_state_directory_in_the_environment_file(tmp_path, mistake):
    with running_agent(tmp_path, "--hardware=simulated:h100x2") as agent:
        done = run_unit(tmp_path, {"ESNODE_STATE_DIR": str(agent.state_dir), **mistake})

    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("open")

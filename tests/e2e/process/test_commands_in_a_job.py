"""A command inside a job finds that job's agent, wherever its state directory is."""

import sys
from pathlib import Path

import pytest

from esnode.config.load import agent_folder
from tests.support.builders.config_files import load_all
from tests.support.harness.agent.agents import run_esnode, running_agent


@pytest.mark.process
def test_job_waits_for_another_without_naming_the_state_directory(tmp_path):
    with running_agent(tmp_path, "--hardware=simulated:h100x2") as agent:
        submit = (f"--state-dir={agent.state_dir}", "job", "submit")
        first = run_esnode(tmp_path, *submit, "--parsable", "--", "true").stdout.strip()
        wait = (str(Path(sys.executable).parent / "esnode"), "job", "wait", first)

        done = run_esnode(tmp_path, *submit, "--wait", "--", *wait)

    assert done.returncode == 0, done.stdout


def test_configured_state_directory_goes_before_that_of_the_job(tmp_path):
    loaded = load_all(tmp_path, file=f'state_dir = "{tmp_path}/chosen"')

    assert agent_folder(loaded, {"ESNODE_JOB_AGENT_DIR": "/of/job"}) == tmp_path / "chosen"

"""Tests what a user is told about a job in unusual cases.

Examples are a memory limit that cannot be enforced, an interrupted job, and a job that exits with 0
after a signal.
"""

import os
import signal

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.jobs.job_agents import (
    end_all,
    job_command,
    main_pid,
    output,
    submit,
    supervisor_pid,
    wait_for,
)

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("jobs")
    (folder / "sys").mkdir()
    flags = ("--hardware=simulated:h100x1", f"--sysfs-path={folder / 'sys'}")
    with running_agent(folder, *flags) as agent:
        yield agent
        end_all(agent.state_dir)


def test_submission_says_that_memory_cannot_be_limited_without_cgroups(agent):
    printed = job_command(agent, "submit", "--mem=1MiB", "--wait", "--", "cat", "/proc/self/cgroup")

    assert "warning: memory is reserved, but not limited on this node" in printed
    assert "not limited" in job_command(agent, "show", "cat")
    assert "esnode-jobs" not in job_command(agent, "logs", "cat")


def test_checkpointing_job_that_exits_with_0_on_an_outside_signal_can_be_resumed(agent):
    script = "trap 'exit 0' TERM; echo started; sleep 600 & wait"
    job = submit(agent, script, "checkpoint: {class: app}\n")
    wait_for(agent, job, "running")
    wait_until(lambda: output(agent, job), seconds=60, why="the job has its handler")
    os.kill(main_pid(agent, job), signal.SIGTERM)
    wait_for(agent, job, "succeeded")

    job_command(agent, "resume", job)

    wait_until(lambda: output(agent, job).count("started") == 2, seconds=60, why="a second start")
    job_command(agent, "cancel", job)


def test_job_show_names_the_private_directory_and_hides_a_secret(agent):
    options = ("--name=hidden", "--env=HF_TOKEN=hf_abc", "--private-workdir")
    job_command(agent, "submit", *options, "--", "sleep", "600")

    shown = job_command(agent, "show", "hidden")
    job_command(agent, "cancel", "hidden")

    assert "/work (private" in shown
    assert "HF_TOKEN" in shown
    assert "hf_abc" not in shown


def test_interrupted_job_is_listed_without_all(agent):
    job = submit(agent, "sleep 600")
    wait_for(agent, job, "running")
    os.kill(supervisor_pid(agent, job), signal.SIGKILL)
    wait_for(agent, job, "interrupted")

    listed = run_esnode(agent.state_dir.parent, f"--state-dir={agent.state_dir}", "jobs")

    assert "interrupted" in listed.stdout
    assert "interrupted" in job_command(agent, "list")


def test_state_directory_from_the_environment_never_means_the_default_port(tmp_path):
    done = run_esnode(tmp_path, "status", ESNODE_STATE_DIR=str(tmp_path))

    assert done.returncode == 3
    assert f"no agent runs in {tmp_path}" in done.stderr
    assert "9100" not in done.stderr

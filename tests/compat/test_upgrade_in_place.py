"""An upgrade and a rollback replace esnode's files at the same path, while jobs run.

The steps are those of the packages: stop the agent, replace the files, start.
"""

import json
import os
import shutil
from contextlib import ExitStack

import pytest

from tests.architecture.source_files import PACKAGES
from tests.support.harness.agent.agents import (
    REPOSITORY,
    eventually,
    run_esnode,
    running_agent,
    wait_until,
)

pytestmark = [pytest.mark.process, pytest.mark.slow]

FLAGS = ("--hardware=simulated:h100x2", "--cluster-bind=127.0.0.1:0")
TRAINING = """
name=$1
while [ ! -e $name.end ]; do
    echo step >> $name.steps
    if rm $name.request 2> /dev/null; then
        docker run --gpus all image > $name.new 2>&1
        echo "exit $?" >> $name.new
        mv $name.new $name.container
    fi
    sleep 0.1
done
"""
"""Counts steps, and starts a container whenever the test asks for one."""


class Node:
    """One machine, whose esnode is installed in `site`."""

    def __init__(self, folder, stack):
        self.folder, self.stack, self.site = folder, stack, folder / "site"
        self.agent = None
        (folder / "train.sh").write_text(TRAINING)
        docker = folder / "programs" / "docker"
        docker.parent.mkdir()
        docker.write_text('#!/bin/sh\necho "$@"\n')
        docker.chmod(0o755)
        self.environment = {"PYTHONPATH": str(self.site), "PATH": f"{docker.parent}:{os.defpath}"}

    def install(self, source):
        for package in PACKAGES:
            shutil.copytree(source / package, self.site / package)
        for dependency in source.glob("hypercorn*"):  # a release has its own
            shutil.copytree(dependency, self.site / dependency.name)

    def start(self):
        agent = running_agent(self.folder, *FLAGS, **self.environment)
        self.agent = self.stack.enter_context(agent)

    def stop_and_uninstall(self):
        self.agent.end()
        shutil.rmtree(self.site)

    def run(self, *words):
        state = f"--state-dir={self.agent.state_dir}"
        done = run_esnode(self.folder, state, *words, timeout_seconds=90, **self.environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def submit(self, name):
        self.stack.callback((self.folder / f"{name}.end").touch)
        words = ("--json", "--gpus=1", f"--name={name}", "--", "sh", "train.sh", name)
        return json.loads(self.run("job", "submit", *words))["id"]

    def job(self, name):
        (job,) = (job for job in self.agent.get("/v1/jobs").json()["jobs"] if job["name"] == name)
        return job

    def wait_until_training(self, name):
        """Return the job's process and attempt, once it has made another step."""
        steps = self.folder / f"{name}.steps"
        steps.unlink(missing_ok=True)
        wait_until(steps.exists, seconds=60, why=f"a step of {name}")
        wait_until(lambda: self.job(name)["main_pid"], seconds=60, why=f"the process of {name}")
        return self.job(name)["main_pid"], self.job(name)["attempt"]

    def next_container(self, name):
        result = self.folder / f"{name}.container"
        result.unlink(missing_ok=True)
        (self.folder / f"{name}.request").touch()
        wait_until(result.exists, seconds=60, why="the container")
        return result.read_text()

    def check_budget_is_enforced(self):
        power = self.agent.get("/v1/power").json()
        assert (power["state"], power["gate"]["is_open"]) == ("enforcing", True)
        assert [domain["budget_watts"] for domain in power["currencies"]] == [2000]
        assert all(device["limit_watts"] < 700 for device in power["devices"])


def container_on(gpus):
    (gpu,) = gpus
    return f'run --gpus "device={gpu}" image\nexit 0\n'


def test_upgrade_and_rollback_in_place_keep_the_budget_and_the_jobs(tmp_path, release):
    with ExitStack() as stack:
        node = Node(tmp_path, stack)
        node.install(release.path)
        node.start()
        assert release.is_running(node.agent)
        node.run("cluster", "init", "lab", "--name=n1")
        node.run("power", "budget", "set", "r01", "2000W", "--yes")
        eventually(node.check_budget_is_enforced)
        for name in ("old", "neighbour", "queued"):
            node.submit(name)
        old_process = node.wait_until_training("old")
        old_gpus = node.job("old")["gpus"]
        assert node.job("queued")["state"] == "queued"

        # A running job needs no installed file at all.
        node.stop_and_uninstall()
        assert node.next_container("old") == container_on(old_gpus)
        node.install(REPOSITORY)
        node.start()

        assert not release.is_running(node.agent)
        eventually(node.check_budget_is_enforced)
        assert node.wait_until_training("old") == old_process
        assert node.next_container("old") == container_on(old_gpus)
        assert node.run("job", "exec", "old", "--", "echo", "inside") == "inside\n"
        assert node.job("queued")["state"] == "queued"
        (tmp_path / "neighbour.end").touch()
        new_process = node.wait_until_training("queued")
        new_gpus = node.job("queued")["gpus"]

        node.stop_and_uninstall()
        assert node.next_container("queued") == container_on(new_gpus)
        node.install(release.path)
        node.start()

        eventually(node.check_budget_is_enforced)
        assert node.wait_until_training("old") == old_process
        assert node.wait_until_training("queued") == new_process
        assert node.next_container("old") == container_on(old_gpus)
        assert node.run("job", "exec", "queued", "--", "echo", "inside") == "inside\n"

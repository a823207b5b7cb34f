"""An interactive job is not sent to an agent of release 0.7.0, even if that node has free GPUs."""

from contextlib import ExitStack

import pytest

from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.harness.agents import clean_environment, esnode_command
from tests.support.harness.terminals import Terminal

pytestmark = [pytest.mark.process, pytest.mark.slow]


class PlacingRack(UpgradingRack):
    def flags_of(self, name):
        return tuple(flag for flag in super().flags_of(name) if "jobs-to-peers" not in flag)


def test_only_the_ordinary_job_goes_to_the_older_agent(tmp_path, tmp_path_factory):
    with ExitStack() as stack:
        rack = PlacingRack(tmp_path, stack, install(tmp_path_factory.mktemp("release"), "0.7.0"))
        rack.names = (ONE, TWO)
        rack.environments[ONE] = {}
        rack.form()
        blocker = rack.script(ONE, "sleep 600", "running", "--gpus=2", f"--node={ONE}")
        words = (f"--state-dir={rack.state_dir(ONE)}", "job", "submit", "--gpus=1", "-i")
        shell = Terminal(esnode_command(*words), cwd=tmp_path, env=clean_environment(tmp_path))
        stack.enter_context(shell).expect("waiting: ")

        rack.run("job", "submit", "--gpus=1", "--wait", "--name=ordinary", "--", "true")
        rack.run("job", "cancel", blocker)

        shell.expect("runs on this node")
        on_older = rack.agents[TWO].get("/v1/jobs").json()["jobs"]
        assert [job["name"] for job in on_older if job["attempt"]] == ["ordinary"]

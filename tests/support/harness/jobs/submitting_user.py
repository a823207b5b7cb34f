"""A user who submits jobs to a rack from one directory."""

import re

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.agent.forked_commands import forked_commands
from tests.support.harness.power.power_racks import NAMES

HERE, THERE = NAMES[:2]


class User:
    """Runs job commands in one directory."""

    def __init__(self, rack, folder):
        self._rack, self._folder = rack, folder
        self.variables = {}
        self.wait_for_go = f"until [ -e {folder}/go ]; do sleep 0.2; done"

    @forked_commands()
    def job(self, *words):
        state = f"--state-dir={self._rack.state_dir(HERE)}"
        done = run_esnode(self._folder, state, "job", *words, timeout_seconds=90, **self.variables)
        assert done.returncode == 0, done.stderr
        return done

    def submit(self, *words, node=HERE):
        """Return the job's ID, and the warnings of its submission."""
        done = self.job("submit", f"--node={node}", *words)
        return done.stdout.split()[1], re.findall("(?m)^warning: (.*)", done.stderr)

    def wait_for(self, job, state, node=HERE):
        wait_until(lambda: self._rack.job(node, job).get("state") == state, seconds=60, why=state)

    def final_log(self, job, node=HERE):
        self.wait_for(job, "succeeded", node)
        return self.job("logs", job).stdout

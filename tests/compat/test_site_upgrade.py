"""A row of racks is upgraded from release 0.4.0, node by node, while `cluster freeze` is in force.

The row's budgets come from a site file. The freeze keeps the GPU limits fixed.
"""

import json
from contextlib import ExitStack

import pytest

from tests.compat.racks import ONE, TWO, eventually
from tests.compat.release import install
from tests.support.harness.agents import run_esnode, wait_until
from tests.support.harness.power_racks import PowerRack, boottime_seconds

pytestmark = pytest.mark.process
SITE = """
domains.row-a = {{ budget = {}, contains = ["r01", "r02"] }}
racks.r01 = {{ budget = 2600 }}
racks.r02 = {{ budget = 2600 }}
"""


class UpgradingRow(PowerRack):
    """Two racks of one node each, which run the released agent and CLI until they are upgraded."""

    def __init__(self, folder, stack, release):
        super().__init__(folder, stack, (ONE, TWO))
        self.environments = dict.fromkeys(self.names, release.environment)
        for name in self.names:
            assert release.is_running(self.start(name, **release.environment))
        self.run("cluster", "init", "lab", "--name", ONE)
        (folder / "token").write_text(self.run("cluster", "invite", "--rack", "r02"))
        self.run("cluster", "join", "--name", TWO, "--token-file=token", on=TWO)

    def run(self, *words, on=ONE):
        words = (f"--state-dir={self.state_dir(on)}", *words)
        done = run_esnode(self.folder, *words, timeout_seconds=180, **self.environments[on])
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    def restart(self, name, environment):
        self.agents[name].end()
        self.environments[name] = environment
        self.start(name, **environment)

    def apply(self, watts):
        (self.folder / "site.toml").write_text(SITE.format(watts))
        eventually(lambda: self.run("power", "site", "plan", "site.toml"))
        return self.run("power", "site", "apply", "site.toml", "--yes")

    def state(self, name):
        power = self.power(name)
        assert all(domain["grade"] in ("A", "B") for domain in power["currencies"])
        return {
            "domains": {
                d["currency"]: (d["budget_watts"], d["epoch"]) for d in power["currencies"]
            },
            "limits": [device["limit_watts"] for device in power["devices"]],
            "is_frozen": "maintenance window" in json.dumps(power),
        }

    def demand(self, name):
        """Return the timestamps of the samples in a node's recorded power demand."""
        answer = self.agents[name].get("/v1/demand?metric=esnode_gpu_power_limit_watts&step=1")
        assert answer.status == 200, answer.text
        return {point[0] for series in answer.json()["series"] for point in series["points"]}


@pytest.mark.slow
def test_frozen_row_of_0_4_0_survives_an_upgrade_and_a_rollback(tmp_path, tmp_path_factory):
    release = install(tmp_path_factory.mktemp("release"), "0.4.0")

    def restart_and_compare(name, environment):
        wait_until(lambda: row.demand(name), seconds=60, why="the demand record")
        before, demand = row.state(name), row.demand(name)
        assert before["is_frozen"]
        row.restart(name, environment)

        def is_restored():
            assert row.state(name) == before
            assert row.demand(name) > demand
            assert all(map(row.state, row.names))

        eventually(is_restored)

    with ExitStack() as stack:
        row = UpgradingRow(tmp_path, stack, release)
        row.apply(3600)
        row.budget_watts, row.since_seconds = 3600, boottime_seconds()
        row.run("cluster", "freeze", "--reason=maintenance window", "--yes")
        row.load(TWO, 1.0)

        restart_and_compare(ONE, {})
        restart_and_compare(TWO, {})
        assert "Nothing to change" in row.apply(3600)
        restart_and_compare(TWO, release.environment)

        row.run("cluster", "unfreeze", "--yes")
        wait_until(lambda: row.cap(TWO) > row.cap(ONE) + 300, seconds=90, why="watts move")
        row.apply(3300)
        assert row.cap(ONE) + row.cap(TWO) <= 3300
        assert row.check_budget().violation_count == 0

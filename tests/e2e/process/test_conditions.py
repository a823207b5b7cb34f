"""A health condition of one agent appears in its status, its metrics and its peers'
cluster status.
"""

import json
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process
ONE, TWO = NAMES[:2]


@pytest.mark.slow
def test_node_that_ignores_its_limits_is_named_in_every_view(tmp_path):
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (ONE, TWO))
        rack.form()
        rack.create_budget(shared_ratio=0.3)
        for fault in ("refuse-limit", "forget-limit"):
            rack.run("simulated", "fault", "all", fault, on=TWO)

        def offenders():
            state_dir = f"--state-dir={rack.state_dir(ONE)}"
            done = run_esnode(tmp_path, state_dir, "cluster", "status", "--json")
            warnings = json.loads(done.stdout)["warnings"]
            return [one["subject"] for one in warnings if one["code"] == "power-gate-closed"]

        wait_until(lambda: offenders() == [TWO], seconds=90, why="the peer's warning")

        message = "The power gate is closed: "
        assert f"! {message}" in rack.run("status", on=TWO, code=1)
        assert message in rack.run("cluster", "status", "--node", TWO, code=1)
        metrics = rack.agents[TWO].get("/metrics").text
        assert 'esnode_node_condition{kind="power_gate_closed",severity="warning"' in metrics

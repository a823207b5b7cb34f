"""`cluster freeze` fixes the GPU limits of a rack of real agents, which are then stopped as
docs/cluster/maintenance.md describes.
"""

from contextlib import ExitStack

import pytest

from esnode.drivers.simulated.store import Store
from esnode.sdk import Agent, InvalidRequest, NotAllowed, Operator
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import PowerRack

pytestmark = pytest.mark.process
ONE, TWO = "gpu-01", "gpu-02"


@pytest.mark.slow
def test_frozen_rack_keeps_equal_limits_when_its_agents_end(tmp_path):
    def limits():
        machines = (Store(rack.machine_path(name)).read() for name in rack.names)
        return [gpu.limit_requested_watts for machine in machines for gpu in machine.gpus]

    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (ONE, TWO))
        rack.form()
        rack.create_budget(0.4)
        rack.load(ONE, 1.0)
        wait_until(lambda: limits()[0] > limits()[-1] + 100, seconds=120, why="the nodes trade")
        rack.run("cluster", "operator", "add", "ups", "--role=curtail", f"--to={tmp_path}/ups")

        agent = stack.enter_context(Agent.connect(rack.state_dir(TWO) / "agent.sock"))
        operator = Operator(agent, operator_dir=tmp_path / ".config/esnode/lab")
        for reason in (" ", "a\x1b[2J", "a" * 201):
            with pytest.raises(InvalidRequest, match="printable characters"):
                operator.plan_freeze(reason=reason)
        with pytest.raises(InvalidRequest, match="unknown rack 'r09'; the racks are r01"):
            operator.plan_freeze(reason="x", rack="r09")
        with pytest.raises(NotAllowed):
            Operator(agent, operator_dir=tmp_path / "ups").plan_freeze(reason="x")
        assert operator.plan_unfreeze().steps == ()
        plan = operator.plan_freeze(reason="hand\nover", rack="R01")
        assert operator.apply(plan, timeout_seconds=180).is_confirmed
        assert operator.apply(plan, timeout_seconds=0).records == ()
        wait_until(lambda: len(set(limits())) == 1, seconds=120, why="the limits are equal")
        frozen = limits()

        assert agent.power()["freeze"]["reason"] == "hand over"
        assert agent.cluster()["cluster"]["freezes"] == [agent.power()["freeze"]]
        assert "the rack is frozen (hand over)" in rack.run("control", "status", on=TWO)
        wait_until(
            lambda: 'esnode_node_condition{kind="frozen"' in rack.agents[TWO].get("/metrics").text,
            seconds=60,
            why="the metric",
        )

        for name in rack.names:
            rack.agents[name].end()
        assert all(now <= before for now, before in zip(limits(), frozen, strict=True))
        assert min(limits()) > 300
        assert rack.check_budget().violation_count == 0

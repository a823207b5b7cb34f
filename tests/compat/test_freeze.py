"""`cluster freeze`, which fixes a rack's GPU limits, names any agent that is too old to obey it.

That agent still applies later operator commands.
"""

from contextlib import ExitStack

import pytest

from esnode.sdk import Agent, Incomplete, Operator
from tests.compat.release import install
from tests.support.harness.agents import wait_until
from tests.support.harness.power_racks import PowerRack
from tests.support.harness.slow_cases import slow_cases

pytestmark = pytest.mark.process
NEW, OLD = "gpu-01", "gpu-02"


@pytest.mark.slow
@pytest.mark.parametrize("version", ["0.3.0", *slow_cases(["0.1.0", "0.2.0"])])
def test_older_agent_is_named_and_follows_later_records(tmp_path, tmp_path_factory, version):
    release = install(tmp_path_factory.mktemp("release"), version)

    def ignoring():
        return [w["subject"] for w in agent.cluster()["warnings"] if w["code"] == "freeze-ignored"]

    def is_old():
        return any((n["version"] or "").endswith(release.marker) for n in agent.cluster()["nodes"])

    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (NEW, OLD))
        rack.form()
        rack.create_budget(0.4)
        rack.agents[OLD].end()
        assert release.is_running(rack.start(OLD, **release.environment))
        agent = stack.enter_context(Agent.connect(rack.state_dir(NEW) / "agent.sock"))
        operator = Operator(agent, operator_dir=tmp_path / ".config/esnode/lab")
        wait_until(is_old, seconds=120, why="the older agent reports")

        with pytest.raises(Incomplete, match=f"cannot follow a freeze: {OLD}"):
            operator.apply(operator.plan_freeze(reason="test"), timeout_seconds=180)
        wait_until(lambda: ignoring() == [OLD], seconds=120, why="the warning")

        watts = rack.budget_watts - 100
        operator.apply(operator.plan_budget("r01", watts), timeout_seconds=0)
        wait_until(
            lambda: [one["budget_watts"] for one in rack.power(OLD)["currencies"]] == [watts],
            seconds=120,
            why="the older agent follows the record after the freeze",
        )
        assert rack.check_budget().violation_count == 0

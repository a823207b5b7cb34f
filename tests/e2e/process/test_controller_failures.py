"""One of a real agent's control loops raises an exception.

A less important loop is reported and restarted, and a critical one ends the agent.
"""

import sys

import pytest

from tests.support.builders.profiles import ALWAYS, policy
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.control.policy_agents import (
    FLAGS,
    apply,
    esnode,
    wait_for_limits,
    wait_for_status,
)

pytestmark = pytest.mark.process

ADVISORY = {
    "timeline": "esnode.federation.events:ClusterEvents.newer",
    "thermal": "esnode.control.cooling.limits:ThermalLimits.write",
    "aiops": "esnode.insights.aiops.service:AiopsService._announce",
    "meters": "esnode.power.rack.meter_service:MeterService._update",
    "history": "esnode.insights.history.recorder:Recorder.record",
    "sharing": "esnode.control.priority_throttling:PriorityThrottler.reconcile",
}


def failing_agent(folder, *methods):
    program = (sys.executable, "-m", "tests.support.programs.failing_agent", ",".join(methods))
    flags = ("--hardware=simulated:h100x2", "--enable-local-tsdb=true", *FLAGS)
    return running_agent(folder, *flags, within=program)


def failing_controllers(agent):
    samples = agent.samples("esnode_agent_controller_failing")
    return {labels.split('"')[1] for labels, value in samples.items() if value}


def test_advisory_failures_are_reported_and_limits_are_still_written(tmp_path):
    (tmp_path / "failing").touch()
    with failing_agent(tmp_path, *ADVISORY.values()) as agent:
        wait_until(lambda: failing_controllers(agent) == set(ADVISORY), seconds=60, why="failures")
        status = esnode(agent, "status", code=1)
        for name in ADVISORY:
            assert f"The {name} controller is failing (RuntimeError: injected)" in status

        apply(agent, policy(ALWAYS, "throttle_power", limit_watts=500))
        wait_for_limits(agent, 500, 500)

        (tmp_path / "failing").unlink()
        timeline = agent.state_dir / "timeline.jsonl"
        wait_until(lambda: "policy" in timeline.read_text(), seconds=90, why="timeline restart")


@pytest.mark.slow
def test_restarted_policy_controller_keeps_and_then_restores_its_limits(tmp_path):
    methods = (
        "esnode.control.policy.engine:PolicyEngine.run",
        "esnode.control.calibration:Calibrator._restore",
    )
    with failing_agent(tmp_path, *methods) as agent:
        apply(agent, policy(ALWAYS, "throttle_power", limit_watts=500))
        wait_for_limits(agent, 500, 500)

    (tmp_path / "failing").touch()
    with failing_agent(tmp_path, *methods) as agent:
        wait_until(
            lambda: failing_controllers(agent) == {"policy", "calibration"},
            seconds=60,
            why="failures",
        )
        wait_for_limits(agent, 500, 500)
        (tmp_path / "failing").unlink()
        wait_for_status(agent, "firing")
        esnode(agent, "policy", "delete", "test", "-y")
        wait_for_limits(agent, 700, 700)


def test_critical_failure_ends_the_agent(tmp_path):
    with failing_agent(tmp_path, "esnode.power.node.controller:PowerController.tick") as agent:
        (tmp_path / "failing").touch()
        assert agent.process.wait(30) == 1

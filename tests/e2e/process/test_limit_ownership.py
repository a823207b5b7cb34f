"""Cooling, policies and calibration can each lower a GPU's power limit.

However they overlap in a real agent, the limit that the GPU had before any of them is remembered
correctly.
"""

import json
import shlex
import signal
import subprocess

import pytest

from esnode.drivers.simulated.machine import LimitSet
from esnode.drivers.simulated.store import Store
from tests.support.builders.profiles import ALWAYS, policy
from tests.support.harness.agent.agents import clean_environment, esnode_command, wait_until
from tests.support.harness.control.policy_agents import (
    apply,
    esnode,
    limits,
    limits_once_read,
    policy_agent,
    wait_for_limits,
    wait_for_status,
)

pytestmark = pytest.mark.process


def throttle(agent, watts):
    apply(agent, policy(ALWAYS, "throttle_power", limit_watts=watts))


def set_limits(agent, *watts):
    Store(agent.state_dir / "simulated-hardware.json").change(
        lambda machine: [
            LimitSet(gpu=gpu.uuid, watts=limit)
            for gpu, limit in zip(machine.gpus, watts, strict=True)
        ],
        cause="test",
    )


@pytest.mark.slow
def test_crash_after_a_thermal_step_under_a_policy_keeps_the_original_limit(tmp_path):
    with policy_agent(tmp_path, "--control-mode=enforce") as agent:
        throttle(agent, 600)
        wait_for_limits(agent, 600, 600)
        esnode(agent, "simulated", "load", 0, 1)
        policy_file = agent.state_dir / "policy" / "limits.json"
        before_thermal_step = policy_file.read_bytes()
        esnode(agent, "simulated", "heat", 0, "--cooling-ratio", 0.55)
        wait_until(lambda: limits(agent)[0] < 600, seconds=180, why="a thermal step")
        agent.end(signal.SIGKILL)
    policy_file.write_bytes(before_thermal_step)  # as if killed before the next policy cycle

    with policy_agent(tmp_path, "--control-mode=enforce") as agent:
        esnode(agent, "policy", "delete", "test", "-y")
        wait_until(lambda: limits(agent)[-1:] == [700], seconds=60, why="the cool GPU's restore")
        wait_until(
            lambda: "thermal control keeps the limit" in esnode(agent, "audit", "tail"),
            seconds=60,
            why="the end of the hot GPU's policy limit",
        )
        (hot,) = json.loads((agent.state_dir / "control" / "heat.json").read_text())["gpus"]
        assert hot["before_watts"] == 700


@pytest.mark.slow
def test_policy_during_calibration_enforces_its_own_limit(tmp_path):
    with policy_agent(tmp_path) as agent:
        state = f"--state-dir={agent.state_dir}"
        load = shlex.join(esnode_command(state, "simulated", "load", "all", "1"))
        wait_for_limits(agent, 700, 700)
        command = ("power", "calibrate", "--yes", "--hold=8s", "--", "sh", "-c")
        with subprocess.Popen(
            esnode_command(state, *command, f"{load}; sleep 600"),
            cwd=tmp_path,
            env=clean_environment(tmp_path),
        ) as calibration:
            try:
                wait_for_limits(agent, 200, 200)
                throttle(agent, 500)
                assert calibration.wait(60) == 1
            finally:
                calibration.kill()

        wait_for_limits(agent, 500, 500)
        rows = agent.get("/v1/policy").json()["limits"]
        assert {(row["enforced_watts"], row["limited_by"]) for row in rows} == {(500, "policy")}
        esnode(agent, "policy", "delete", "test", "-y")
        wait_for_limits(agent, 700, 700)


@pytest.mark.slow
def test_damaged_limits_file_is_reported_until_the_limits_are_reset(tmp_path):
    with policy_agent(tmp_path) as agent:
        throttle(agent, 600)
        wait_for_limits(agent, 600, 600)
        agent.end(signal.SIGKILL)
    (agent.state_dir / "policy" / "limits.json").write_bytes(bytes(100))
    (agent.state_dir / "power" / "original-limits.json").write_bytes(bytes(100))

    with policy_agent(tmp_path) as agent:
        wait_for_status(agent, '"power_watts":600')
        esnode(agent, "policy", "delete", "test", "-y")
        stays = "stays at 600 W because the original is unknown"
        wait_until(lambda: stays in esnode(agent, "audit", "tail"), seconds=60, why=stays)

    with policy_agent(tmp_path) as agent:
        wait_for_status(agent, "original power limit is unknown")
        assert "nvidia-smi" in esnode(agent, "policy", "status", code=1)
        assert limits_once_read(agent) == [600, 600]
        set_limits(agent, 700, 700)
        wait_until(lambda: not agent.get("/v1/policy").json()["errors"], seconds=90, why="no error")

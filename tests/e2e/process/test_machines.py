"""On every simulated server model, the capacity estimate, the self-test and a real budget agree.

All use default settings.
"""

import json
import re
import shlex

import pytest

from esnode.drivers.simulated.parts import PARTS, parse_spec
from tests.support.builders.power_logs import busy_estimate
from tests.support.harness.agent.agents import (
    REPOSITORY,
    esnode_command,
    wait_until,
)
from tests.support.harness.agent.machine_agents import Machine, agent_on

pytestmark = pytest.mark.process

BUDGETS = {
    "h100x8": 7500,
    "h200x2": 2000,
    "b200x2": 3000,
    "a100x2": 1550,
    "l40sx2": 1450,
    "gb200x4": 5800,
    "rtx4090x2": 1400,
    "rtx3090x4": 1800,
    "rtx5090x2": 1650,
}
TIMED_CHECKS = {"calls", "gpu_calls", "stalls", "settling", "disk"}
"""The checks of the hardware self-test that are allowed to fail in these tests.

They depend on the speed of the test machine, or need longer measurements than the 4 s used here.
Unit tests cover them on a fake clock.
"""


def test_every_simulated_model_has_a_machine():
    assert {model.key for spec in BUDGETS for model in parse_spec(spec)} == set(PARTS)


@pytest.mark.slow
@pytest.mark.parametrize("spec", BUDGETS)
def test_estimate_self_test_and_budget_agree(tmp_path, spec):
    budget_watts = BUDGETS[spec]
    gpus = [(model.name, model.limit_default_watts) for model in parse_spec(spec)]
    row = busy_estimate(tmp_path, gpus, budget_watts)
    assert row["speed_ratio"] < 0.99

    with agent_on(tmp_path, spec) as agent:
        machine = Machine(tmp_path, agent)
        wait_until(
            lambda: "pass --yes" in machine.attempt("power", "calibrate", "true").stderr,
            seconds=60,
            why="the node is ready",
        )
        load = shlex.join(esnode_command(machine.state, "simulated", "load", "all", "1"))
        words = "power calibrate --self-test --yes --json --hold=4s --report=r.json -- sh -c"
        done = machine.attempt(*words.split(), f"{load}; exec sleep 900")
        assert {gpu["verdict"] for gpu in json.loads(done.stdout)["gpus"]} == {"obeyed"}
        checks = json.loads((tmp_path / "r.json").read_text())["checks"]
        failed = {check["check"] for check in checks if check["result"] == "fails"}
        assert failed <= TIMED_CHECKS, checks
        assert done.returncode == bool(failed)

        machine.run("cluster", "init", "lab")
        preview = machine.run("power", "budget", "set", "r01", f"{budget_watts}W", "--yes")
        previewed = re.search(r"all GPUs busy +([\d,]+) W", preview)[1].replace(",", "")
        assert int(previewed) == pytest.approx(row["gpu_watts"], rel=0.03)
        machine.wait_for_mean_limit(row["gpu_watts"])
        assert machine.truth(later_seconds=600).chassis_power_watts <= budget_watts


@pytest.mark.slow
def test_nvl72_example_charges_its_switch_trays(tmp_path):
    with agent_on(tmp_path, "gb200x4") as agent:
        machine = Machine(tmp_path, agent)
        machine.run("cluster", "init", "lab")
        machine.run("simulated", "load", "all", "1")

        machine.run("power", "site", "apply", str(REPOSITORY / "docs/examples/nvl72.toml"), "--yes")

        (rack,) = agent.get("/v1/power").json()["currencies"]
        static = [slot["floor_watts"] for slot in rack["slots"] if slot["state"] == "static"]
        assert (rack["budget_watts"], static) == (120_000, [1500] * 9)
        tray_watts = (120_000 * 0.97 - sum(static)) / 18
        budget_watts = round((tray_watts + sum(static)) / 0.97)
        machine.run("power", "budget", "set", "r01", f"{budget_watts}W", "--yes")
        machine.wait_for_mean_limit(965)

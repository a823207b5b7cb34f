"""Every simulated machine, from the estimate through the self-test to a budget, with defaults."""

import json
import re
import shlex
from statistics import fmean

import pytest

from esnode.drivers.simulated.parts import PARTS, parse_spec
from esnode.drivers.simulated.store import Store
from esnode.drivers.simulated.truth import truth_at
from tests.support.builders.power_logs import busy_estimate
from tests.support.harness.agents import (
    REPOSITORY,
    esnode_command,
    run_esnode,
    running_agent,
    wait_until,
)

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
"""These also measure the host, or need longer steps. The unit tests judge them on a fake clock.

With steps of 4 s, the non-GPU draw can be the upper bound of the line fitted to the meter.
"""


class Machine:
    def __init__(self, folder, agent):
        self.folder = folder
        self.state = f"--state-dir={agent.state_dir}"
        self.store = Store(agent.state_dir / "simulated-hardware.json")

    def attempt(self, *words):
        return run_esnode(self.folder, self.state, *words, timeout_seconds=900)

    def run(self, *words):
        done = self.attempt(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def truth(self, later_seconds=0):
        machine = self.store.read_now()
        return truth_at(machine, machine.at_seconds + later_seconds)

    def wait_for_mean_limit(self, watts):
        def is_reached():
            limits = [gpu.cap_in_force_watts for gpu in self.truth().gpus]
            return fmean(limits) == pytest.approx(watts, rel=0.03)

        wait_until(is_reached, seconds=90, why=f"limits of about {watts} W")


def agent_on(folder, spec):
    flags = f"--hardware=simulated:{spec}", "--cluster-bind=127.0.0.1:0", "--enable-ipmi=false"
    return running_agent(folder, *flags)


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

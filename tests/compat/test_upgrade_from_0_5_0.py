"""Tests that what release 0.5.0 has stored still applies after an upgrade.

This covers the lower budget after a lost power feed, a calibration, and the merged result of two
concurrent operator commands.
"""

import shlex
import tomllib
from contextlib import ExitStack

import pytest

from esnode.cli.demo.budget_checker import OVER_WATTS, SUPPLY_RATIO
from tests.compat.racks import ONE, TWO, UpgradingRack, eventually
from tests.compat.release import install
from tests.support.builders.meters import config_text, table
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.fakes.redfish import linked_pdus, redfish_service
from tests.support.harness.agent.agents import esnode_command, run_esnode, running_agent, wait_until
from tests.support.harness.power.power_racks import REST_WATTS, boottime_seconds

pytestmark = pytest.mark.process


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def rack(tmp_path, tmp_path_factory, stack):
    release = install(tmp_path_factory.mktemp("release"), "0.5.0")
    rack = ConfiguredRack(tmp_path, stack, release)
    rack.names = (ONE, TWO)
    rack.config.write_text("")
    return rack


class ConfiguredRack(UpgradingRack):
    is_calibrating = False

    @property
    def config(self):
        return self.folder / "agent.toml"

    def flags_of(self, name):
        flags = super().flags_of(name)
        if self.is_calibrating:  # a flag would override the applied settings
            index = flags.index("--power-rest-watts")
            flags = flags[:index] + flags[index + 2 :]
        return (*flags, f"--config={self.config}")

    def domains(self):
        return [domain for name in self.names for domain in self.power(name)["currencies"]]


def until(condition, why):
    wait_until(condition, seconds=120, why=why)


@pytest.mark.slow
def test_fallback_stays_in_force_during_an_upgrade_and_ends_after_it(rack, stack):
    feeds = {name: stack.enter_context(redfish_service(linked_pdus(800, 0))) for name in "ab"}
    meters = [
        table("redfish", 0, id=f"pdu-{name}", interval="1s", target=feed.url)
        for name, feed in feeds.items()
    ]
    rack.config.write_text(config_text(*meters))
    rack.form()
    rack.create_budget(shared_ratio=0.7)
    fallback = round(0.8 * rack.budget_watts)
    options = f"{rack.budget_watts} --fallback {fallback} --feeds pdu-a,pdu-b --yes"
    rack.run("power", "budget", "set", "r01", *options.split())

    def supply(**watts):
        for name, feed in feeds.items():
            feed.tree = linked_pdus(watts[name], 0)

    def is_met():
        states = [domain.get("fallback") or {} for domain in rack.domains()]
        met = [state for state in states if state.get("is_met") and "pdu-a" in state["reason"]]
        return len(met) == len(rack.names)

    supply(a=0, b=1600)
    until(is_met, "0.5.0 meets the fallback")
    rack.budget_watts = fallback
    rack.since_seconds = boottime_seconds()
    for name in rack.names:
        rack.upgrade(name)
    until(is_met, "the fallback is met after the upgrade")
    assert sum(map(rack.cap, rack.names)) <= fallback
    assert rack.check_budget().violation_count == 0

    supply(a=800, b=800)
    until(lambda: sum(map(rack.cap, rack.names)) > fallback, "the budget is back")


@pytest.mark.slow
def test_applied_calibration_gives_the_same_floor_after_an_upgrade(rack):
    state = f"--state-dir={rack.state_dir(ONE)}"

    def calibrate(*words):
        words = (state, f"--config={rack.config}", "power", "calibrate", *words)
        return run_esnode(rack.folder, *words, timeout_seconds=480, **rack.environments[ONE])

    def bounds():
        until(lambda: rack.grade(ONE) in ("A", "B"), "the budget is enforced")
        cap = rack.power(ONE)["cap"]
        assert cap["is_calibrated"]
        return cap["lowest_watts"], cap["highest_watts"]

    rack.names = (ONE,)
    rack.is_calibrating = True
    rack.start(ONE)
    until(lambda: "pass --yes" in calibrate("true").stderr, "the node is ready")
    load = shlex.join(esnode_command(state, "simulated", "load", "all", "1"))
    # The simulated supply is more efficient than the checker assumes, so the meter shows a reserve
    # up to 7% below the checker's. The margin covers that and the noise of so short a run.
    options = "--yes", "--apply", "--hold=6s", "--margin=20%"
    done = calibrate(*options, "--", "sh", "-c", f"{load}; sleep 600")
    assert done.returncode == 0, (done.stdout, done.stderr)
    assert "power_rest_watts" in rack.config.read_text()
    rack.agents[ONE].end()
    rack.form()
    rack.create_budget()
    before = bounds()

    rack.upgrade(ONE)

    assert bounds() == before
    reserve_watts = tomllib.loads(rack.config.read_text())["power_rest_watts"]
    checked = rack.check_budget()
    assert checked.violation_count == 0, f"with a reserve of {reserve_watts} W"
    spare_watts = (reserve_watts - REST_WATTS) / SUPPLY_RATIO
    assert checked.worst_watts + spare_watts <= rack.allowed_watts + OVER_WATTS


@pytest.mark.slow
def test_merged_fork_stays_merged_after_an_upgrade(rack):
    def set_budget(watts, name):
        """Set a budget without waiting for confirmation, because the other node may be down."""
        words = ("power", "budget", "set", "r01", str(watts), "--yes", "--wait=0s")
        eventually(lambda: rack.run(*words, on=name))

    def wait_for_budget(watts):
        expected = [watts] * len(rack.names)
        until(lambda: [d["budget_watts"] for d in rack.domains()] == expected, f"{watts} W")

    def records(name):
        return rack.agents[name].get("/v1/cluster/operator-log").json()["records"]

    rack.form()
    rack.create_budget()
    budget = rack.budget_watts
    rack.agents[TWO].end()
    set_budget(budget - 100, ONE)
    rack.agents[ONE].end()
    rack.start(TWO)
    set_budget(budget - 200, TWO)
    rack.start(ONE)
    wait_for_budget(budget - 200)
    with pytest.raises(AssertionError, match="fork"):
        rack.run("cluster", "log")
    set_budget(budget - 50, ONE)
    wait_for_budget(budget - 50)

    for name in rack.names:
        before = [record["payload"] for record in records(name)]
        rack.upgrade(name)
        wait_for_budget(budget - 50)
        assert [record["payload"] for record in records(name)] == before
        rack.run("cluster", "log", on=name)  # an unmerged fork exits with 1
    set_budget(budget, TWO)
    wait_for_budget(budget)
    assert rack.check_budget().violation_count == 0


@pytest.mark.slow
def test_workstation_keeps_its_limits_until_its_reserve_is_set(tmp_path, tmp_path_factory):
    release = install(tmp_path_factory.mktemp("release"), "0.5.0")
    library = NvmlLibrary(tmp_path, gpu_count=2)
    highest = ("power_limit", "enforced_power_limit", "power_limit_default", "power_limit_max")
    library.change({f"gpu.{key}": 450_000 for key in highest})
    library.change({"gpu.name": "NVIDIA GeForce RTX 4090", "gpu.power_limit_min": 150_000})
    (tmp_path / "sys").mkdir()
    flags = "--cluster-bind=127.0.0.1:0", "--enable-ipmi=false", f"--sysfs-path={tmp_path / 'sys'}"

    def enforced_watts(agent):
        def is_enforcing():
            power = agent.get("/v1/power").json()
            return power["state"] == "enforcing" and power["gate"]["is_open"]

        until(is_enforcing, "the cap is confirmed")
        return sum(library.limits_watts())

    with running_agent(tmp_path, *flags, **library.environment, **release.environment) as agent:
        assert release.is_running(agent)
        for command in ("cluster init home", "power budget set r01 1400W --yes"):
            words = f"--state-dir={agent.state_dir}", *command.split()
            done = run_esnode(tmp_path, *words, timeout_seconds=300, **release.environment)
            assert done.returncode == 0, done.stderr
        until(lambda: 440 <= enforced_watts(agent) <= 450, "225 W for each card")

    for _ in range(2):  # the first start must not mark the budget as its own
        with running_agent(tmp_path, *flags, **library.environment) as agent:
            assert enforced_watts(agent) <= 450
            parts = agent.get("/v1/power").json()["cap"]["floor_parts"]
            assert (parts["reserve_watts"], parts["reserve_source"]) == (800, "kept")

    with running_agent(tmp_path, *flags, "--power-rest-watts=500", **library.environment) as agent:
        until(lambda: 740 <= enforced_watts(agent) <= 750, "375 W for each card")

"""Real agents lower their GPU limits while one of two power feeds has failed.

The PDU of feed A is snmpd, and that of feed B speaks Redfish.
"""

import threading
from contextlib import ExitStack

import pytest

from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.drivers.simulated.parts import PARTS, SUPPLY_EFFICIENCY_RATIO
from esnode.telemetry.collectors.chassis import ChassisCollector
from tests.support.builders.meters import config_text, table
from tests.support.fakes.redfish import linked_pdus, redfish_service
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack, boottime_seconds
from tests.support.harness.third_party.meter_servers import SECRET, SENTRY_CORD, Snmpd

pytestmark = [pytest.mark.process, pytest.mark.peers]


class FedRack(PowerRack):
    """A busy rack whose draw is split between the power feeds A and B, or is on B alone."""

    def __init__(self, folder, stack):
        super().__init__(folder, stack)
        self.part_a = 0.5
        self._a = stack.enter_context(Snmpd(folder / "a"))
        self._b = stack.enter_context(redfish_service({}))
        keys = {"preset": "servertech", "community": SECRET}
        tables = (
            table("snmp", self._a.port, id="pdu-a", interval="1s", **keys),
            table("redfish", 0, id="pdu-b", interval="1s", target=self._b.url),
        )
        (folder / "meters.toml").write_text(config_text(*tables))
        self.form()
        self._machines = [SimulatedGpus(self.machine_path(name), "h100x2") for name in NAMES]
        done = threading.Event()
        thread = threading.Thread(target=self._measure, args=(done,))
        thread.start()
        stack.callback(thread.join)
        stack.callback(done.set)
        for name in NAMES:
            self.load(name, 1.0)
        self.create_budget(shared_ratio=0.7)

    def flags_of(self, name):
        return *super().flags_of(name), f"--config={self.folder}/meters.toml"

    def _measure(self, done):
        while not done.wait(0.25):
            watts = sum(ChassisCollector(one).read().power_watts for one in self._machines)
            self._a.serve({SENTRY_CORD: round(watts * self.part_a)})
            self._b.tree = linked_pdus(round(watts * (1 - self.part_a)), 0)

    def limits_watts(self):
        """Sum the hardware's limits, as watts at the wall, without asking an agent."""
        readings = (one.read(gpu) for one in self._machines for gpu in one.discover().gpus)
        rest_watts = PARTS["h100"].chassis_share_watts
        total = sum(one.power_limit_enforced_watts + rest_watts for one in readings)
        return total / SUPPLY_EFFICIENCY_RATIO

    def fallbacks(self):
        return [self.power(name)["currencies"][0]["fallback"] for name in NAMES]


@pytest.mark.slow
def test_limits_follow_a_feed_that_fails_flaps_and_returns(tmp_path):
    with ExitStack() as stack:
        rack = FedRack(tmp_path, stack)
        budget, fallback = rack.budget_watts, round(0.8 * rack.budget_watts)
        command = f"power budget set r01 {budget} --fallback {fallback} --feeds pdu-a,pdu-b --yes"
        rack.run(*command.split())
        wait_until(
            lambda: rack.limits_watts() > 1.1 * fallback, seconds=120, why="the budget is in use"
        )

        rack.part_a = 0.0
        wait_until(
            lambda: all(one["is_met"] for one in rack.fallbacks()),
            seconds=120,
            why="the fallback is met",
        )
        rack.budget_watts, rack.since_seconds = fallback, boottime_seconds()
        wait_until(
            lambda: 0.85 * fallback < rack.limits_watts() <= fallback,
            seconds=120,
            why="the fallback is in use",
        )
        assert "feed pdu-a" in " ".join(rack.run("cluster", "alerts", code=1).split())
        for part, word in ((0.5, "waiting"), (0.0, "feed pdu-a")):
            rack.part_a = part
            wait_until(
                lambda w=word: all(f["reason"].startswith(w) for f in rack.fallbacks()),
                seconds=120,
                why=word,
            )
        assert rack.check_budget().violation_count == 0

        rack.part_a = 0.5
        wait_until(
            lambda: rack.limits_watts() > 1.1 * fallback, seconds=120, why="the budget is back"
        )
        assert rack.limits_watts() <= budget

"""Scenarios for racks whose PDUs report currents.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network. An AC (phasor) calculation gives the
currents, which the agents read through late, noisy and coarse sensors.
"""

import re
import sys
from statistics import fmean

import trio

from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.model.readings.currents import CircuitCurrent
from esnode.model.readings.meters import Point
from simulations.life.sandbox import patch
from simulations.phasors.currents import breaker_amperes, feed_watts
from simulations.phasors.wiring import DELTA, Bank, Busway, Cord, Feed, Load, Site
from tests.simulation.cords_life import CordedRacks, server
from tests.simulation.entry_point import named, run_and_exit
from tests.support.fakes.banked_pdus import GAIN_ERROR_RATIO, SENSORS, BankedPdu

GRID = Busway(name="grid", volts=208)
RACK = {"n1": "r01", "n2": "r01", "n3": "r01"}
THREE_BANKS = (
    "breaker = { amps = 16, volts = 208, phases = 3 }",
    'banks = { count = 3, amps = 7, phases = "L1-L2, L2-L3, L3-L1" }',
    'plugs = { n1 = "1", n2 = "2", n3 = "3" }',
)
"""Three banks of 7 A. A busy node draws 5.4 A, so a bank carries one continuously, but not two."""
CONTINUOUS_AMPERES = 5.6


def one_node_per_bank(amperes=16, bank_amperes=7):
    banks = tuple(Bank(connection=pair, rating_amperes=bank_amperes) for pair in DELTA)
    feed = Feed(name="a", busway=GRID, rating_amperes=amperes, has_neutral=False, banks=banks)
    return Site(feeds=(feed,), loads=tuple(server(f"n{bank}", ("a", bank)) for bank in (1, 2, 3)))


class PduClient:
    """A fake meter client that reads both the PDU's total and its currents."""

    def __init__(self, racks, pdu):
        self._racks = racks
        self._pdu = pdu

    def read(self):
        self._measure()
        return [Point(name="total", value=self._pdu._shown_watts)]

    def current_client(self):
        return self

    def discover(self):
        self._measure()

    def read_currents(self):
        self._measure()
        shown = self._pdu.shown_amperes
        ratings = self._racks.site.ratings_amperes()
        return [
            CircuitCurrent(circuit=name, amperes=amperes, rating_amperes=ratings["a", name])
            for name, amperes in shown.items()
        ]

    def close(self):
        pass

    def _measure(self):
        if not self._pdu.is_reachable:
            raise TimeoutError
        site, watts = self._racks.site, self._racks.watts()
        total = feed_watts(site, watts)[self._pdu.feed.name]
        self._pdu.measure(total, breaker_amperes(site, watts), self._racks.life.now)


class MeteredRacks(CordedRacks):
    """Simulated racks in which r01 reads the currents of one PDU.

    A test may change the physical wiring in `site`.
    """

    def __init__(self, folder, site, stated, racks=RACK):
        super().__init__(folder, racks)
        self.site = site
        self.pdu = BankedPdu(site.feed("a"), SENSORS, GAIN_ERROR_RATIO)

        async def in_thread(poll):
            result = poll()
            await trio.sleep(0.02)
            return result

        patch("tests.support.harness.power.simulated_pdu:boottime_seconds", lambda: self.life.now)
        patch("esnode.drivers.meters.meter:make_client", lambda spec: PduClient(self, self.pdu))
        patch("esnode.drivers.meters.meter:_in_thread", in_thread)
        patch("esnode.drivers.meters.meter:NetworkMeter._close", lambda meter: None)
        self.write(*stated)
        self.apply()
        self.configure()
        self.until(lambda: self.shown("n3").get("bank1"))

    def configure(self, **more):
        table = {"id": "pdu-a", "protocol": "snmp", "target": "a.invalid", "preset": "apc"}
        for one in self.life.rack("r01"):
            one.meter_tables = [table | {"role": "rack"} | more]
            one.agent.power.deps.meters.configure(one.meter_tables)

    def watts(self):
        servers = self.life.servers.items()
        return {name: chassis_power_watts(one.hardware.machine) for name, one in servers}

    def amperes(self, circuit):
        return breaker_amperes(self.site, self.watts())["a", circuit]

    def highest_amperes(self, circuit, seconds):
        highest = 0
        for _ in range(seconds):
            self.wait(1)
            highest = max(highest, self.amperes(circuit))
        return highest

    def shown(self, name):
        pdus = self.life.servers[name].agent.power.meters.pdus
        return {gauge.name: gauge.amperes for pdu in pdus for gauge in pdu.gauges}

    def throttled(self):
        return {name for name in RACK if self.life.servers[name].agent.power._is_throttled}

    def alerts(self, name):
        alerts = self.run(name, "cluster alerts --json").document["alerts"]
        return [alert for alert in alerts if alert["code"] == "wiring-mismatch"]

    def is_alerting(self):
        return any(self.life.servers["n3"].agent.power.meters.conditions())

    def plug_in(self, watts, bank):
        load = Load(name="heater", cords=(Cord("a", bank),), static_watts=watts)
        self.site = self.site.with_load(load)


def wrong_bank(folder):
    """A node is plugged into another PDU bank than the site file says, and overloads that bank.

    The whole rack is throttled, and every status command shows the alert.
    """
    racks = MeteredRacks(folder, one_node_per_bank(), THREE_BANKS, RACK | {"n4": "r02"})
    racks.load(1.0, *RACK)
    racks.wait(20)
    assert not racks.throttled()
    for name, command in (("n3", "power status"), ("n4", "power status r01")):
        shown = racks.run(name, command).output
        assert re.search(r"\n +bank2 +[45]\.\d A +5\.6 A +7\.0 A +\d\d% of continuous\n", shown)

    # The only node that is stated on bank 1 is idle, so a cut of that bank's domain cannot help.
    racks.load(0.0, "n1")
    right = racks.site
    racks.site = right.with_moved_cord("n2", 0, Cord("a", 1))
    racks.until(lambda: racks.throttled() == {"n1"}, seconds=50)
    racks.until(lambda: racks.throttled() == set(RACK), seconds=40)
    racks.until(lambda: racks.amperes("bank1") < CONTINUOUS_AMPERES, seconds=40)
    racks.until(racks.is_alerting, seconds=120)
    racks.wait(10)
    for name in ("n1", "n4"):
        (alert,) = racks.alerts(name)
        assert re.fullmatch(
            r"Bank [12] of pdu-a carries \d\.\d A, but the stated wiring gives .* A",
            alert["message"],
        )
        assert (alert["rack"], alert["node"]) == ("r01", None)
        assert "Trace the cords" in alert["next_step"]
        assert racks.run(name, "power status r01").exit_code == 1
        verdict = racks.run(name, "cluster status --json").document["racks"][0]["verdict"]
        assert verdict["protection"] == "partly_enforced"
    assert racks.highest_amperes("bank1", 100) < 1.03 * CONTINUOUS_AMPERES
    assert racks.limit("n2") > 250

    racks.site = right
    racks.until(lambda: not racks.is_alerting(), seconds=330)
    racks.until(lambda: not racks.throttled(), seconds=240)
    racks.until(racks.is_healthy)


def one_bank(folder):
    """A load that the site file omits throttles only the node on the same PDU bank.

    The throttle stays when the meter is lost.
    """
    racks = MeteredRacks(folder, one_node_per_bank(), THREE_BANKS)
    racks.load(1.0, "n1", "n2")
    racks.wait(10)
    racks.plug_in(500, bank=1)
    racks.until(lambda: racks.amperes("bank1") < 7, seconds=20)
    racks.until(lambda: racks.amperes("bank1") < 1.02 * CONTINUOUS_AMPERES, seconds=60)
    racks.wait(20)
    assert racks.throttled() == {"n1"}
    assert "bank 1 of pdu-a has exceeded its rating" in racks.run("n1", "power status").output

    racks.pdu.is_reachable = False
    assert racks.highest_amperes("bank1", 150) < 1.03 * CONTINUOUS_AMPERES
    assert (racks.throttled(), racks.shown("n2")) == ({"n1"}, {})
    assert "unknown: meter pdu-a on" in racks.run("n2", "power status").output
    racks.configure(enabled=False)
    racks.until(lambda: not racks.throttled(), seconds=240)


def next_job(folder):
    """A load that the site file omits stays on a bank, while the bank's node idles between jobs.

    The next job must not overload that bank. The throttle ends when the load is unplugged.
    """
    racks = MeteredRacks(folder, one_node_per_bank(), THREE_BANKS)
    right = racks.site
    racks.load(1.0, "n1", "n2")
    racks.wait(10)
    racks.plug_in(500, bank=1)
    racks.wait(90)
    racks.load(0.0, "n1")
    racks.wait(270)
    assert racks.throttled() == {"n1"}
    racks.load(1.0, "n1")
    amperes = [racks.highest_amperes("bank1", 1) for _ in range(90)]
    assert max(amperes) < 7
    assert max(fmean(amperes[start : start + 60]) for start in range(30)) <= CONTINUOUS_AMPERES
    assert fmean(amperes[-30:]) > 0.95 * CONTINUOUS_AMPERES

    racks.site = right
    racks.until(lambda: not racks.throttled(), seconds=240)


def delta_line(folder):
    """On a delta-wired PDU, an overloaded line throttles the nodes on the two phases that use it,
    but not the node on the third.
    """
    stated = (
        "breaker = { amps = 10, volts = 208, phases = 3 }",
        'phases = { L1-L2 = "n1", L2-L3 = "n2", L3-L1 = "n3" }',
    )
    racks = MeteredRacks(folder, one_node_per_bank(amperes=10, bank_amperes=20), stated)
    racks.load(1.0, *RACK)
    racks.wait(40)
    assert not racks.throttled()
    racks.load(0.5, "n2")
    racks.plug_in(300, bank=1)
    racks.until(lambda: racks.throttled() == {"n1", "n3"}, seconds=60)
    racks.until(lambda: racks.amperes("l1") < 8.1, seconds=30)
    racks.wait(30)
    assert racks.throttled() == {"n1", "n3"}


def stuck_meter(folder):
    """A meter whose reading is stuck causes no throttle, except for an overload that it showed
    before it stuck.
    """
    racks = MeteredRacks(folder, one_node_per_bank(), THREE_BANKS)
    racks.pdu.is_stuck = True
    racks.load(1.0, "n1", "n2")
    racks.until(lambda: racks.shown("n3")["bank1"] is None, seconds=45)
    shown = racks.run("n3", "power status").output
    assert re.search(r"\n +bank1 +- +5\.6 A +7\.0 A +unknown\n", shown)
    racks.wait(100)
    assert not racks.throttled()
    assert not racks.is_alerting()

    racks.pdu.is_stuck = False
    racks.wait(40)
    racks.plug_in(200, bank=1)
    racks.until(lambda: racks.shown("n1")["bank1"] > 5.9)
    racks.pdu.is_stuck = True
    racks.until(racks.throttled, seconds=60)
    racks.wait(180)
    print(racks.life.describe_limits(), racks.amperes("bank1"))
    assert racks.amperes("bank1") < 1.03 * CONTINUOUS_AMPERES
    assert racks.limit("n2") > 500
    assert racks.limit("n1") > 300


def smaller_pdu(folder):
    """The PDU reports a lower rating than the breaker in the site file.

    Every node warns of that until the file is corrected.
    """
    racks = MeteredRacks(folder, one_node_per_bank(amperes=10), THREE_BANKS)
    racks.until(lambda: all("pdu_mismatch" in racks.unmet(name) for name in RACK))
    reader = min(racks.life.servers.values(), key=lambda server: server.node_id).name
    status = racks.run(reader, "power status")
    print(status.output, file=sys.__stdout__, flush=True)
    assert status.exit_code == 1
    assert "L1 of pdu-a is rated 10 A, but the site states 16 A" in " ".join(status.output.split())
    racks.write(THREE_BANKS[0].replace("16", "10"), *THREE_BANKS[1:])
    racks.apply()
    racks.until(racks.is_healthy)


SCENARIOS = (wrong_bank, one_bank, next_job, delta_line, stuck_meter, smaller_pdu)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))

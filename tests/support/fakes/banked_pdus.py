"""PDUs with banks, which real agents read over SNMP and Redfish.

The true currents come from an AC (phasor) calculation, given the simulated machines' draw and a
physical wiring. Each feed of that wiring is one PDU: an APC over SNMP, and DMTF's schema over
Redfish.
"""

import json
import random
import threading
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

from esnode.drivers.simulated.physics import chassis_power_watts
from esnode.drivers.simulated.sensors import Sensors, SimulatedMeter
from esnode.drivers.simulated.store import NoMachine, Store
from simulations.phasors.currents import breaker_amperes, feed_watts
from simulations.phasors.peaks import BreakerPeaks
from simulations.phasors.wiring import DELTA, WYE, Breaker, bank_breaker
from tests.support.builders.meters import table
from tests.support.fakes.redfish import collection, link, redfish_service
from tests.support.harness.power.power_racks import boottime_seconds
from tests.support.harness.power.simulated_pdu import SimulatedPdu
from tests.support.harness.third_party.meter_servers import SECRET, Snmpd

SENSORS = Sensors(period_seconds=3, mean_seconds=1, lag_seconds=1, noise_ratio=0.005, step_watts=10)
GAIN_ERROR_RATIO = 0.02
"""Each current sensor has a constant error of up to this, in addition to its noise."""
SAMPLE_SECONDS = 0.25

_PDUS = "PowerEquipment/RackPDUs"
_APC = "318.1.1.26"
_REDFISH_NAMES = {"l1": "Line1", "l2": "Line2", "l3": "Line3", "n": "Neutral"}


class BankedPdu(SimulatedPdu):
    """One feed's meter. `is_stuck` and `is_reachable` also apply to its currents.

    While it is not reachable, Redfish sends empty bodies and snmpd has no rows.
    """

    def __init__(self, feed, sensors, gain_error_ratio):
        super().__init__((), sensors)
        self.feed = feed
        self.shown_amperes = {}
        """The displayed current of each circuit, in steps of 0.1 A."""
        self.tables = {}
        """The `[[drivers]]` table that reads this PDU, by protocol."""
        self._snmpd = None
        self._banks = {
            bank_breaker(feed.name, number).circuit: bank
            for number, bank in enumerate(feed.banks, start=1)
        }
        circuits, rng = (*feed.lines, *self._banks), random.Random(feed.name)
        self._gains = {one: 1 + rng.uniform(-1, 1) * gain_error_ratio for one in circuits}
        current_sensors = replace(sensors, step_watts=0)
        self._sensors = {one: SimulatedMeter(current_sensors, rng) for one in circuits}

    def measure(self, watts, amperes, now):
        self.other_watts = watts
        self.sample()
        shown = {
            circuit: round(
                self._gains[circuit] * sensor.read(amperes[Breaker(self.feed.name, circuit)], now),
                1,
            )
            for circuit, sensor in self._sensors.items()
        }
        if not self.is_stuck:
            self.shown_amperes = shown
        if self._snmpd:
            self._snmpd.serve(self._apc_rows() if self.is_reachable else {})

    def serve(self, stack, snmp_folder):
        name = self.feed.name
        service = stack.enter_context(redfish_service(self._redfish_tree()))
        self.table = self.tables["redfish"] = table("redfish", 0, id=name, target=service.url)
        if snmp_folder:
            self._snmpd = stack.enter_context(Snmpd(snmp_folder / f"snmpd-{name}"))
            self.tables["snmp"] = table(
                "snmp", self._snmpd.port, id=name, preset="apc", community=SECRET
            )

    def _apc_rows(self):
        rows = {
            f"{_APC}.4.3.1.5.1": round(self._shown_watts / 10),
            f"{_APC}.4.2.1.2.1": 1,
            f"{_APC}.4.2.1.9.1": round(0.8 * self.feed.rating_amperes),  # APC derates its input
        }
        for status, circuits in (("6.3.1", self.feed.lines), ("8.3.1", self._banks)):
            for number, circuit in enumerate(circuits, start=1):
                values = {2: 1, 3: number, 5: round(10 * self.shown_amperes[circuit])}
                rows |= {f"{_APC}.{status}.{at}.{number}": one for at, one in values.items()}
        for number, bank in enumerate(self.feed.banks, start=1):
            layout = 1 + (*WYE, *DELTA).index(_in_usual_order(bank.connection))
            values = {2: 1, 3: number, 4: layout, 5: round(bank.rating_amperes)}
            rows |= {f"{_APC}.8.2.1.{at}.{number}": one for at, one in values.items()}
        return rows

    def _redfish_tree(self):
        pdu = f"{_PDUS}/1"
        return {
            "": {"PowerEquipment": link("PowerEquipment")},
            "PowerEquipment": {"RackPDUs": link(_PDUS)},
            **collection(_PDUS, 1),
            pdu: {name: link(f"{pdu}/{name}") for name in ("Metrics", "Mains", "Branches")},
            f"{pdu}/Metrics": self.respond,
            **collection(f"{pdu}/Mains", "AC1"),
            f"{pdu}/Mains/AC1": lambda: self._body(self._mains()),
            **collection(f"{pdu}/Branches", *self._banks),
            **{
                f"{pdu}/Branches/{name}": lambda name=name: self._body(self._branch(name))
                for name in self._banks
            },
        }

    def _body(self, resource):
        return [json.dumps(resource).encode()] if self.is_reachable else []

    def _mains(self):
        currents = {
            _REDFISH_NAMES[line]: {"Reading": self.shown_amperes[line]} for line in self.feed.lines
        }
        return {"RatedCurrentAmps": self.feed.rating_amperes, "PolyPhaseCurrentAmps": currents}

    def _branch(self, name):
        bank = self._banks[name]
        between = "To".join(_REDFISH_NAMES[one] for one in _in_usual_order(bank.connection))
        volts = self.feed.busway.volts / (3**0.5 if "n" in bank.connection else 1)
        return {
            "RatedCurrentAmps": bank.rating_amperes,
            "CurrentAmps": {"Reading": self.shown_amperes[name]},
            "PolyPhaseVoltage": {between: {"Reading": round(volts, 1)}},
        }


def _in_usual_order(connection):
    return connection if connection in (*WYE, *DELTA) else connection[::-1]


class MeteredSite:
    """A rack's physical wiring and its simulated PDUs.

    A test may change the wiring. The true currents are recorded over time.
    """

    def __init__(self, wiring, machine_paths, sensors, gain_error_ratio):
        self.wiring = wiring
        self.pdus = {one.name: BankedPdu(one, sensors, gain_error_ratio) for one in wiring.feeds}
        self._stores = {name: Store(path) for name, path in machine_paths.items()}
        self._peaks = BreakerPeaks()
        self._lock = threading.Lock()
        self._failure = None

    def fail_supply(self, node, supply, is_failed=True):
        self.wiring = self.wiring.with_failed_supply(node, supply, is_failed=is_failed)

    def fail_feed(self, feed, is_failed=True):
        self.wiring = self.wiring.with_failed_feed(feed, is_failed=is_failed)

    def move_cord(self, node, supply, cord):
        self.wiring = self.wiring.with_moved_cord(node, supply, cord)

    def amperes(self):
        """Return the true current of each breaker now."""
        return breaker_amperes(self.wiring, self._node_watts())

    def highest_amperes(self):
        with self._record() as peaks:
            return dict(peaks.highest_amperes)

    def highest_minute_amperes(self):
        """Return the highest one-minute mean currents.

        Earlier times count as 0 A, so run a minute first.
        """
        with self._record() as peaks:
            return dict(peaks.highest_minute_amperes)

    def reset_peaks(self):
        """Discard the highest currents recorded so far, such as those from before a
        budget was set.
        """
        with self._lock:
            self._peaks = BreakerPeaks()
        self.sample()

    def sample(self):
        with self._lock:
            wiring, watts, now = self.wiring, self._node_watts(), boottime_seconds()
            amperes = breaker_amperes(wiring, watts)
            self._peaks.record(amperes, now)
            for name, total in feed_watts(wiring, watts).items():
                self.pdus[name].measure(total, amperes, now)

    def sample_until(self, stopped):
        try:
            while not stopped.wait(SAMPLE_SECONDS):
                self.sample()
        except Exception as error:
            self._failure = error
            raise

    @contextmanager
    def _record(self):
        assert self._failure is None, f"the record has a gap: {self._failure!r}"
        with self._lock:
            yield self._peaks

    def _node_watts(self):
        """Return each node's draw. A machine that does not exist yet draws nothing."""
        watts = dict.fromkeys(self._stores, 0.0)
        for name, store in self._stores.items():
            with suppress(NoMachine):
                watts[name] = chassis_power_watts(store.read_now())
        return watts


@contextmanager
def metered_site(
    wiring, machine_paths, snmp_folder=None, sensors=SENSORS, gain_error_ratio=GAIN_ERROR_RATIO
):
    """Serve each feed of a `Site` on loopback: over Redfish and, given a folder, by snmpd.

    `machine_paths` has the simulated machine of each server, by name. The files need not exist yet,
    so list a node that is added later from the start.
    """
    site, stopped = MeteredSite(wiring, machine_paths, sensors, gain_error_ratio), threading.Event()
    sampler = threading.Thread(target=site.sample_until, args=(stopped,), daemon=True)
    with ExitStack() as stack:
        for pdu in site.pdus.values():
            pdu.serve(stack, snmp_folder)
        site.sample()
        sampler.start()
        stack.callback(sampler.join)
        stack.callback(stopped.set)
        yield site

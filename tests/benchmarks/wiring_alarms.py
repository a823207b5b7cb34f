"""Measures the alert that compares a PDU's currents with the wiring in the site file.

It counts false alerts in correctly wired racks, and the misplugged cords that are found. The true
currents come from an AC (phasor) calculation, with one load for each power supply. Each rack is
compared once under a steady load, as if its sensors' errors never averaged out.
"""

import argparse
import random
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from statistics import fmean
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.status.model import NodeState
from esnode.power.currents import expected
from esnode.power.currents.gauges import metered_pdus
from esnode.power.currents.mismatch import apparent_power
from esnode.power.measure.external_meters.rack_total import RackNode
from esnode.power.wiring.loads import Load as StatedLoad
from esnode.power.wiring.table import read_stated_wiring
from simulations.phasors.currents import breaker_amperes
from simulations.phasors.wiring import DELTA, WYE, Bank, Busway, Cord, Feed, Load, Site
from tests.support.builders.current_reports import meter_report

IDLE_WATTS, BUSY_WATTS = 2100, 8900
SIX_BANKS = 'banks = {{ count = 6, amps = 20, phases = "{phases}" }}\n'
IN_TURN = 'plugs."n[1-{count}]" = "in turn"\n'


class Design(NamedTuple):
    stated: str
    pdus: str
    bank_count: int
    cords_on_pdu: int
    spare_count: int

    def cords(self, index: int) -> list[Cord]:
        first = index * self.cords_on_pdu
        banks = [1 + (first + cord) % self.bank_count for cord in range(self.cords_on_pdu)]
        return [Cord(pdu, bank) for pdu in self.pdus for bank in banks]


DESIGNS = {
    "one PDU, 6": Design(SIX_BANKS + "cords = 6", "a", 6, 6, 0),
    "one PDU, 4+2": Design(SIX_BANKS + 'cords = "4+2"', "a", 6, 6, 2),
    "one PDU, 1, plugs": Design(SIX_BANKS + IN_TURN + "cords = 1", "a", 6, 1, 0),
    "two PDUs, 3+3, plugs": Design(SIX_BANKS + IN_TURN + 'pdus = 2\ncords = "3+3"', "ab", 6, 3, 3),
    "two PDUs, 3+3": Design(SIX_BANKS + 'pdus = 2\ncords = "3+3"', "ab", 6, 3, 3),
    "two PDUs, 1+1, plugs": Design(SIX_BANKS + IN_TURN + 'pdus = 2\ncords = "1+1"', "ab", 6, 1, 1),
    "three PDUs, 4+2, plugs": Design(
        IN_TURN + 'banks = "none"\npdus = 3\ncords = "4+2"', "abc", 3, 2, 2
    ),
}


class Rack:
    """A rack of two to eight servers, plugged in as stated until `move_cord` is called."""

    def __init__(self, design: Design, rng: random.Random) -> None:
        self._design = design
        self._rng = rng
        count = rng.randint(2, 8)
        volts, connections, phases = rng.choice(
            [(208, DELTA, "L1-L2, L2-L3, L3-L1"), (415, WYE, "L1, L2, L3")]
        )
        text = f"breaker = {{ amps = 60, volts = {volts}, phases = 3 }}\n"
        text += design.stated.format(phases=phases, count=count)
        self._wiring = read_stated_wiring(tomllib.loads(text)).wiring
        busway = Busway(name="row", volts=volts * rng.uniform(0.95, 1.05))
        banks = tuple(Bank(connection=one, rating_amperes=20) for one in connections * 2)
        self._feeds = tuple(
            Feed(name=name, busway=busway, rating_amperes=60, has_neutral=volts > 250, banks=banks)
            for name in design.pdus
        )
        self._cords = {f"n{index + 1}": design.cords(index) for index in range(count)}
        self._sleeping: list[Cord] = []
        self.watts = {
            name: rng.choice([IDLE_WATTS, BUSY_WATTS, rng.uniform(IDLE_WATTS, BUSY_WATTS)])
            for name in self._cords
        }

    def stop_spares(self) -> None:
        """Make some of the servers' redundant power supplies fail or go to sleep.

        At random, this affects none, a few, or all supplies on one PDU.
        """
        rng, spare_count = self._rng, self._design.spare_count
        extent = rng.choice(["none", "some", "last"])
        are_asleep = rng.random() < 0.5
        for cords in self._cords.values():
            if extent == "some":
                rng.shuffle(cords)
            count = {"none": 0, "some": rng.randint(0, spare_count), "last": spare_count}[extent]
            stopped = [cords.pop() for _ in range(count)]
            self._sleeping += stopped if are_asleep else []

    def move_cord(self) -> None:
        """Plug a cord of n1 into another bank of the same PDU."""
        pdu, bank = self._cords["n1"][0]
        others = [one for one in range(1, self._design.bank_count + 1) if one != bank]
        self._cords["n1"][0] = Cord(pdu, self._rng.choice(others))

    def _supplies(self) -> Iterator[Load]:
        rng = self._rng
        for name, cords in self._cords.items():
            watts = self.watts[name]
            factor = rng.uniform(0.93 if watts == IDLE_WATTS else 0.98, 1)
            # One supply of every node is a full 10% from an equal part.
            offsets = [rng.random() for _ in cords]
            offsets = [offset - fmean(offsets) for offset in offsets]
            scale = 0.1 / (max(map(abs, offsets)) or 1)
            for cord, offset in zip(cords, offsets, strict=True):
                part = watts * (1 + scale * offset) / len(cords)
                yield Load(name="", cords=(cord,), static_watts=part, power_factor=factor)
        for cord in self._sleeping:  # about 0.2 A
            yield Load(name="", cords=(cord,), static_watts=9, power_factor=0.2, is_leading=True)

    def _means(self) -> list[expected.MeanCurrent]:
        loads = (replace(load, name=str(index)) for index, load in enumerate(self._supplies()))
        amperes = breaker_amperes(Site(feeds=self._feeds, loads=tuple(loads)), {})
        reports = []
        for feed in self._feeds:
            shown = {
                circuit: value * self._rng.uniform(0.97, 1.03)
                for (device, circuit), value in amperes.items()
                if device == feed.name and (self._wiring.bank_count or circuit in feed.lines)
            }
            reports.append(meter_report(f"pdu-{feed.name}", shown))
        state = NodeState(agent_version="", meters=tuple(reports))
        pdus = metered_pdus(self._wiring, [RackNode(name="n1", state=state, age_seconds=0)])
        gauges = [gauge for pdu in pdus for gauge in pdu.gauges]
        assert all(gauge.circuits for gauge in gauges)
        return [expected.MeanCurrent(gauge, gauge.amperes or 0.0) for gauge in gauges]

    def raises_alarm(self) -> bool:
        state = NodeState(agent_version="", power_highest_watts=BUSY_WATTS)
        draws = []
        for index, (name, watts) in enumerate(self.watts.items()):
            node_id = NodeId(bytes([index]) * 16)
            load = StatedLoad(rack="r01", name=name, names=(name,), floor_watts=0, node_id=node_id)
            volt_amperes = apparent_power(state, [watts * self._rng.uniform(0.97, 1.03)])
            draws.append(expected.LoadDraw(load, expected.Range(*volt_amperes)))
        return expected.find_contradiction(self._wiring, draws, self._means()) is not None


def load_only_the_wrong_node(rack: Rack) -> None:
    rack.move_cord()
    rack.watts = dict.fromkeys(rack.watts, IDLE_WATTS) | {"n1": BUSY_WATTS}


def alarms(change: Callable[[Rack], None], seeds: range) -> Counter[str]:
    """Generate one rack per seed, apply a change to it, and count the racks that raise a wiring
    alert.

    The counts are by type of rack.
    """
    counts = Counter[str]()
    for seed in seeds:
        name = list(DESIGNS)[seed % len(DESIGNS)]
        rack = Rack(DESIGNS[name], random.Random(seed))
        change(rack)
        counts[name] += rack.raises_alarm()
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--racks", type=int, default=1000)
    parser.add_argument("--first-seed", type=int, default=0)
    options = parser.parse_args()
    seeds = range(options.first_seed, options.first_seed + options.racks)
    changes = (Rack.stop_spares, Rack.move_cord, load_only_the_wrong_node)
    columns = [alarms(change, seeds) for change in changes]
    print(f"{'ALARMS':24}{'RIGHT':>14}{'WRONG CORD':>14}{'ONLY IT BUSY':>14}")
    for name in DESIGNS:
        print(f"{name:24}" + "".join(f"{column[name]:14}" for column in columns))
    print(f"{f'of {len(seeds)} racks':24}" + "".join(f"{one.total():14}" for one in columns))


if __name__ == "__main__":
    main()

"""An alert fires if a PDU's measured currents do not fit the wiring that the site file describes.

The sensors in these tests are late and noisy.
"""

import random
import re
from dataclasses import replace
from functools import cache, partial
from types import SimpleNamespace

import pytest

from cluster.base.ids import NodeId
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from cluster.status.model import NodeState
from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.sensors import REALISTIC, SimulatedMeter
from esnode.power.currents.gauges import metered_pdus
from esnode.power.currents.mismatch import MismatchMonitor
from esnode.power.measure.external_meters.rack_total import RackNode
from simulations.phasors.currents import breaker_amperes
from simulations.phasors.wiring import DELTA, WYE, Bank, Busway, Cord, Feed, Load, Site
from tests.benchmarks import wiring_alarms
from tests.support.builders.current_reports import meter_report
from tests.support.builders.demand_traces import demand_file
from tests.support.fakes.banked_pdus import SENSORS, BankedPdu
from tests.unit.esnode.power.wiring.test_wiring import wiring_of

NAMES = ("n1", "n2", "n3", "n4")
TRACES = (
    "bursts-and-training",
    "job-churn",
    "llm-and-training",
    "llm-serving",
    "short-runs",
    "single-gpu-serving",
    "training",
    "training-and-idle",
    "two-node-jobs",
)
DELTA_60 = "breaker = { amps = 60, volts = 208, phases = 3 }"
WYE_32 = "breaker = { amps = 32, volts = 415, phases = 3 }"


def site_of(pdus, volts, connections, cords_of):
    """Return a site whose voltage is 5% low, and whose nodes have different power factors."""
    busway = Busway(name="row", volts=0.95 * volts)
    banks = tuple(Bank(connection=one, rating_amperes=20) for one in connections)
    feeds = tuple(
        Feed(name=name, busway=busway, rating_amperes=60, has_neutral=volts > 250, banks=banks)
        for name in pdus
    )
    loads = tuple(
        Load(name=name, cords=tuple(cords_of(index)), power_factor=0.99 - 0.01 * index)
        for index, name in enumerate(NAMES)
    )
    return Site(feeds=feeds, loads=loads)


def on_two_pdus(index):
    return [Cord(pdu, bank + 3 * (index % 2)) for pdu in "ab" for bank in (1, 2, 3)]


PLUGS = [
    f'plugs.{name} = "{" ".join(f"{pdu}.{bank}" for pdu, bank in on_two_pdus(index))}"'
    for index, name in enumerate(NAMES)
]
RACKS = {
    # The PDU orders its banks by phase, which the site has no need to state.
    "six banks": (
        (DELTA_60, "banks = { count = 6, amps = 20 }", 'cords = "4+2"'),
        site_of("a", 208, sorted(DELTA * 2), lambda _: [Cord("a", bank) for bank in range(1, 7)]),
    ),
    "no spares": (
        (DELTA_60, "banks = { count = 6, amps = 20 }", "cords = 6"),
        site_of("a", 208, DELTA * 2, lambda _: [Cord("a", bank) for bank in range(1, 7)]),
    ),
    "plugs": (
        (WYE_32, "pdus = 2", 'banks = { count = 6, amps = 20, phases = "L1, L2, L3" }', *PLUGS),
        site_of("ab", 415, WYE * 2, on_two_pdus),
    ),
    "unknown outlets": (
        (WYE_32, "pdus = 2", "banks = { count = 6, amps = 20 }", 'cords = "3+3"'),
        site_of("ab", 415, WYE * 2, on_two_pdus),
    ),
    "listed": (
        (DELTA_60, 'phases = { L1-L2 = ["n1", "n4"], L2-L3 = "n2", L3-L1 = "n3" }'),
        site_of("a", 208, DELTA, lambda index: [Cord("a", 1 + index % 3)]),
    ),
}


class Rack:
    """Four servers of eight GPUs, whose own meters are slower than the PDUs."""

    def __init__(self, kind, demand, metered="ab"):
        stated, self.site = RACKS[kind]
        self.monitor = MismatchMonitor()
        self.now = 0
        self._wiring = wiring_of(*stated)
        self.demand = demand
        self._pdus = [
            BankedPdu(one, SENSORS, 0.03) for one in self.site.feeds if one.name in metered
        ]
        self._meters = {name: SimulatedMeter(REALISTIC, random.Random(name)) for name in NAMES}
        self._ids = {name: NodeId(bytes([index]) * 16) for index, name in enumerate(NAMES)}
        slots = (Slot(name=name, floor_watts=4000, node_id=key) for name, key in self._ids.items())
        self._config = config_of(slots)

    def run(self, seconds):
        """Run for `seconds`, and return the alerts that were raised."""
        alerts = []
        for _ in range(seconds):
            self.now += 1
            watts = self.demand(self.now)
            for pdu in self._pdus:
                pdu.measure(0, breaker_amperes(self.site, watts), self.now)
            reports = tuple(
                meter_report(f"pdu-{one.feed.name}", one.shown_amperes) for one in self._pdus
            )
            nodes = {}
            for name, node_id in self._ids.items():
                state = NodeState(
                    agent_version="",
                    power_draw_watts=self._meters[name].read(watts[name], self.now),
                    power_highest_watts=8900,
                    meters=reports if name == "n1" else (),
                )
                nodes[node_id] = RackNode(name=name, state=state, age_seconds=0.5)
            pdus = metered_pdus(self._wiring, nodes.values())
            self.monitor.update("r01", self._wiring, self._config, pdus, nodes, self.now)
            alerts += filter(None, [self.monitor.alert])
        return alerts


def config_of(slots):
    layout = Layout(margin_ppm=30_000, slots=tuple(slots))
    return SimpleNamespace(
        layout=layout, slots=layout.slots, retired_nodes=frozenset(), limit_watts=40_000
    )


def changing_demand(now):
    """Return each node's demand, which alternates between busy and idle with its own period."""
    return {name: (7800, 2100)[now // (7 + 16 * index) % 2] for index, name in enumerate(NAMES)}


@cache
def recorded_demand(name):
    trace = read_demand_trace(demand_file(name))

    def demand(now):
        row = trace.row_at(now % trace.seconds[-1])
        nodes = zip(NAMES, trace.nodes.values(), strict=True)
        return {name: 1450 + 1.25 * sum(row[one] for one in columns) for name, columns in nodes}

    return demand


def steady_demand(now):
    return {name: 7000 - 500 * index for index, name in enumerate(NAMES)}


WITHIN_ALLOWANCE = {
    "no spares": ["llm-serving"],
    "plugs": ["changing", "llm-serving", "short-runs"],
}
"""The cases in which a misplugged cord changes the currents by less than the alert tolerates.

They are names of workloads, by type of rack. The cord is then found only once its node is the only
busy one.
"""
RECORDED = [
    pytest.param(partial(recorded_demand, name), id=name, marks=pytest.mark.slow) for name in TRACES
]


@pytest.mark.parametrize(
    "demand", [pytest.param(lambda: changing_demand, id="changing"), *RECORDED]
)
@pytest.mark.parametrize("kind", RACKS)
def test_true_wiring_raises_no_alert_as_supplies_and_a_pdu_fail(kind, demand):
    rack = Rack(kind, demand())
    seconds = 150 if rack.demand is changing_demand else 600
    assert rack.run(seconds) == []
    right = rack.site
    if kind not in ("listed", "no spares"):
        for node, supply in (("n1", 0), ("n1", 4), ("n3", 0), ("n4", 2)):
            rack.site = rack.site.with_failed_supply(node, supply)
    assert rack.run(seconds) == []
    if len(right.feeds) > 1:
        rack.site = right.with_failed_feed("b")
        assert rack.run(seconds) == []


@pytest.mark.parametrize(
    "demand",
    [
        pytest.param(lambda: steady_demand, id="steady"),
        pytest.param(lambda: changing_demand, id="changing", marks=pytest.mark.slow),
        *RECORDED,
    ],
)
@pytest.mark.parametrize(
    ("kind", "cord", "named"),
    [
        ("no spares", Cord("a", 2), "bank 2 of pdu-a carries"),
        ("plugs", Cord("a", 4), "bank 4 of pdu-a (carries|and 5 more carry)"),
        ("listed", Cord("a", 2), "line L3 of pdu-a carries"),
    ],
)
def test_wrong_cord_raises_the_alert_until_it_is_moved_back(kind, cord, named, demand, request):
    rack = Rack(kind, demand())
    right = rack.site
    rack.site = right.with_moved_cord("n1", 0, cord)
    assert rack.run(105) == []
    alerts = []
    while not alerts and rack.now < (130 if rack.demand is steady_demand else 900):
        alerts = rack.run(5)
    if any(request.node.name.endswith(f"-{name}]") for name in WITHIN_ALLOWANCE.get(kind, ())):
        assert alerts == []
        rack.demand = lambda now: dict.fromkeys(NAMES, 2100) | {"n1": 7800}
        alerts = rack.run(180)
    print(f"alert after {rack.now} s")
    assert alerts
    assert re.fullmatch(rf"{named} [\d.]+ A, but the stated wiring gives .* A", alerts[0])
    rack.site = right
    rack.run(330)
    assert rack.monitor.alert == ""


def test_loss_of_a_pdu_without_a_meter_raises_no_alert():
    rack = Rack("plugs", changing_demand, metered="a")
    rack.site = rack.site.with_failed_feed("b")
    assert rack.run(200) == []


def test_brief_contradiction_raises_no_alert():
    rack = Rack("no spares", changing_demand)
    right = rack.site
    rack.run(60)
    rack.site = right.with_moved_cord("n1", 0, Cord("a", 2))
    assert rack.run(25) == []
    rack.site = right
    assert rack.run(120) == []


def test_wrong_voltage_raises_the_alert():
    rack = Rack("six banks", lambda now: dict.fromkeys(NAMES, 3000))
    (feed,) = rack.site.feeds
    rack.site = replace(rack.site, feeds=(replace(feed, busway=Busway(name="row", volts=120)),))
    assert rack.run(130)


def test_alert_names_the_bank_with_an_unlisted_load_and_not_its_twin():
    rack = Rack("plugs", steady_demand)
    rack.site = rack.site.with_load(Load(name="heater", cords=(Cord("a", 1),), static_watts=2000))
    assert rack.run(130)[0].startswith("bank 1 of pdu-a and 5 more carry")


def test_wrong_cord_among_spare_supplies_raises_the_alert_once_it_exceeds_the_bound():
    rack = Rack("six banks", steady_demand)
    rack.site = rack.site.with_moved_cord("n1", 0, Cord("a", 2))
    for name in NAMES:
        rack.site = rack.site.with_failed_supply(name, 4).with_failed_supply(name, 5)
    assert rack.run(130)[0].startswith("bank 2 of pdu-a carries")


@pytest.mark.parametrize("count", [70, pytest.param(1000, marks=pytest.mark.slow)])
def test_hot_spares_and_unequal_sharing_raise_no_alert(count):
    assert wiring_alarms.alarms(wiring_alarms.Rack.stop_spares, range(count)).total() == 0

"""What a node has learned from its meters survives a restart, unless an operator has since changed
the meter or the calibration.
"""

import random
from pathlib import Path

import pytest
import trio

from esnode.agent.assembly.meter_settings import node_meter_settings
from esnode.config import load
from esnode.model.readings.limits import LimitRange
from esnode.model.readings.power import IpmiReading, SupplyReading
from esnode.model.readings.snapshot import Snapshot
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.gate import PowerGate
from esnode.power.measure.meter_verdict import HeldValue, MeterState
from esnode.power.mode import Budget, NodeFacts, governed_fault
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NodePowerSettings, PowerDependencies
from esnode.power.node.lifecycle.meter_history import adopt, history_of, replayed
from esnode.power.node.lifecycle.restrictions import keep_restrictions
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.report.audit import PowerAudit
from esnode.power.wiring.supply_faults import latest_supply_faults
from tests.support.builders.metered_server import CONFIGURED_WATTS, MeteredServer

GPUS = ("a", "b")
BMC = frozenset({"bmc", "hwmon"})
FAILED = SupplyReading(sensor="PS2 Status", is_ok=False, state="Failure detected")
WORKING = SupplyReading(sensor="PS2 Status", is_ok=True, state="Presence detected")


class Agent:
    """The parts of an agent that store and restore what it has learned from its meters."""

    def __init__(self, folder: Path, *, rest_watts=600, meters=BMC):
        self.deps = PowerDependencies(
            settings=NodePowerSettings(settle_seconds=2.0),
            gate=PowerGate(),
            ledger_store=LedgerStore(folder, print),
            audit=PowerAudit(folder, trio.current_time),
            clock=trio.current_time,
            rng=random.Random(1),
            read_boot_id=lambda: f"boot {id(self)}",
        )
        self.devices = PowerDevices(settle_seconds=2.0, rest_watts=rest_watts)
        writer = CapWriter(None, self.devices, clock=trio.current_time, notify=print)
        self.controller = PowerController(self.deps, writer)
        self.controller.set_meter_settings(meters)
        self._file = self.deps.ledger_store.folder / "restrictions.json"

    async def start(self, nursery, gpus=GPUS):
        await nursery.start(keep_restrictions, self.deps, self.devices.node_chassis)
        self.devices.record_discovery(
            LimitRange(device=gpu, kind="gpu", minimum_watts=200, maximum_watts=700) for gpu in gpus
        )
        return self

    async def wait_until_stored(self, text):
        with trio.fail_after(30):
            while not (self._file.exists() and text in self._file.read_text()):  # noqa: ASYNC110
                await trio.sleep(0.02)


def snapshot_with(ipmi):
    return Snapshot(taken_at_seconds=0.0, sequence=0, ipmi=ipmi)


@pytest.fixture
async def crashed(tmp_path, monkeypatch):
    """Return the state directory of a crashed agent, which had learned a non-GPU draw of 1,200 W
    and seen a failed power supply.
    """

    async def next_snapshot(_):
        await trio.sleep(0.01)

    monkeypatch.setattr("esnode.power.node.lifecycle.restrictions.next_snapshot", next_snapshot)
    async with trio.open_nursery() as nursery:
        agent = await Agent(tmp_path).start(nursery)
        agent.devices.rest.set_learned(1200)
        faulty = snapshot_with(IpmiReading(supplies=(FAILED,)))
        agent.deps.supply_faults = latest_supply_faults(None, faulty)
        await agent.wait_until_stored("1200")
        nursery.cancel_scope.cancel()
    return tmp_path


@pytest.mark.parametrize(
    ("gpus", "settings", "reserve_watts"),
    [
        pytest.param(GPUS, {}, 1260, id="unchanged"),
        pytest.param(("a",), {}, 1260, id="a GPU is missing"),
        pytest.param(GPUS, {"meters": BMC | {"meter 1 2"}}, 1260, id="a meter was added"),
        pytest.param(("c", "d"), {}, 600, id="other hardware"),
        pytest.param(GPUS, {"rest_watts": 700}, 700, id="another reserve"),
        pytest.param(GPUS, {"meters": frozenset({"hwmon"})}, 600, id="the meter was disabled"),
    ],
)
async def test_next_agent_starts_with_the_learned_reserve(
    crashed, nursery, gpus, settings, reserve_watts
):
    agent = await Agent(crashed, **settings).start(nursery, gpus)

    assert agent.devices.chassis.rest_watts == reserve_watts


async def test_restart_with_another_meter_learns_nothing_from_the_old_meters_readings(
    crashed, nursery
):
    server = MeteredServer("ideal")
    old_readings = replayed(history_of(server.tracker.meter, "boot"))
    agent = Agent(crashed, meters=frozenset({"bmc Total_Power", "hwmon"}))
    agent.deps.clock = lambda: server.now + 0.5
    await agent.start(nursery)
    server.devices.node_chassis.limit_learned_reserve(0)
    server.tracker = agent.deps.demand_estimator.tracker
    adopt(server.tracker, old_readings)

    server.other_watts = CONFIGURED_WATTS - 100
    server.run(30)

    assert server.reserve_watts == CONFIGURED_WATTS


async def test_distrust_of_the_nodes_and_the_racks_meter_survives_a_crash(crashed):
    held = HeldValue(source="dcmi", watts=1900.0, state=MeterState.STUCK)
    rack_held = HeldValue(source="pdu-a", watts=8000.0, state=MeterState.FROZEN)
    async with trio.open_nursery() as nursery:
        agent = await Agent(crashed).start(nursery)
        agent.deps.demand_estimator.tracker.meter.inherit([held])
        agent.deps.demand_estimator.tracker.rack_share.meter.inherit([rack_held])
        await agent.wait_until_stored("pdu-a")
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        tracker = (await Agent(crashed).start(nursery)).deps.demand_estimator.tracker
        nursery.cancel_scope.cancel()

    assert tracker.meter.held_values == (held,)
    assert tracker.rack_share.meter.held_values == (rack_held,)


async def test_reserve_waits_for_a_late_driver(crashed, nursery):
    agent = await Agent(crashed).start(nursery, gpus=())

    assert agent.devices.node_chassis.learned_reserve().watts == 1200


async def test_reload_that_replaces_the_meter_discards_its_findings(crashed, nursery):
    agent = await Agent(crashed).start(nursery)
    assert agent.deps.supply_faults.supplies == (FAILED,)

    agent.controller.set_meter_settings(frozenset({"bmc Total_Power", "hwmon"}))

    assert (agent.devices.chassis.rest_watts, agent.deps.supply_faults) == (600, None)
    await agent.wait_until_stored('"node": null')


@pytest.mark.parametrize(("measured_watts", "learned_watts"), [(900, 900), (1500, 1200), (1, 600)])
async def test_calibration_overrules_a_higher_reserve(
    crashed, nursery, measured_watts, learned_watts
):
    agent = await Agent(crashed).start(nursery)

    agent.devices.node_chassis.limit_learned_reserve(measured_watts)

    assert agent.devices.rest.seen_watts == learned_watts


@pytest.mark.parametrize(
    ("ipmi", "is_kept"),
    [(None, True), (IpmiReading(), True), (IpmiReading(supplies=(WORKING,)), False)],
    ids=["no answer", "no supply was read", "repaired"],
)
def test_failed_supply_counts_until_the_bmc_shows_its_repair(ipmi, is_kept):
    known = latest_supply_faults(None, snapshot_with(IpmiReading(supplies=(FAILED,))))

    assert latest_supply_faults(known, snapshot_with(ipmi)) == (known if is_kept else None)


@pytest.mark.parametrize(
    ("flags", "is_replaced"),
    [
        ({"enable_ipmi": "false"}, True),
        ({"ipmi_power_sensor": "Total_Power"}, True),
        ({"enable_power": "false"}, True),
        ({"ipmi_interval": "5s"}, False),
    ],
)
def test_settings_that_replace_a_meter(flags, is_replaced):
    before, after = (
        node_meter_settings(load(flags=given, environment={}, file=None).config)
        for given in ({}, flags)
    )

    assert (not before <= after) == is_replaced


def test_node_that_its_learned_reserve_keeps_from_working_names_the_remedy():
    facts = NodeFacts(
        budget=Budget.GOVERNED,
        cap_problem="parked",
        floor_watts=2000,
        lowest_watts=5000,
        reserve_source="metered",
    )

    fault = governed_fault(facts)

    assert 0 < fault.find("correct `ipmi_power_sensor` or disable") < fault.find("power slot set")

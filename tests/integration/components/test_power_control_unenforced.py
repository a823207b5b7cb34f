"""A node that cannot enforce its cap falls to its lowest limits, tells its rack, and recovers."""

from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from cluster.power.freeze import FreezeCommand, encode_freeze_command
from cluster.power.ledger.commands import BudgetSet
from cluster.status.model import NodeState
from cluster.status.wire import decode_node_state, encode_node_state
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node import controller as driver_module
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NodePowerSettings
from esnode.power.node.readiness import power_gate_of
from esnode.power.node.view import power_status_of
from esnode.power.plan import device_limits as devices_module
from esnode.power.report.status_rack import describe_power
from tests.support.fakes.limit_devices import MemoryDevice
from tests.support.harness.cluster.hosts import until
from tests.support.harness.power.component_racks import (
    FLOOR_WATTS,
    RACK,
    SETTLE_SECONDS,
    Node,
    Rack,
)


@pytest.fixture
def rack(tmp_path: Path) -> Rack:
    return Rack(tmp_path)


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver_module, "DISCOVER_SOON_SECONDS", 0.3)


def controller_of(node: Node) -> PowerController:
    assert node.controller is not None
    return node.controller


def slot_of(node: Node, name: str) -> dict[str, object]:
    described = describe_power(power_status_of(controller_of(node)))
    domains = described["currencies"]
    assert isinstance(domains, list)
    if not domains:
        return {}
    slots = {slot["slot"]: slot for slot in domains[0]["slots"]}
    return {"grade": domains[0]["grade"], **slots[name]}


async def govern(rack: Rack, node: Node, shared_watts: int = 150) -> None:
    """Run the node under a budget until its GPU limit is above the minimum.

    Then stop it and simulate a reboot.
    """
    async with node.running():
        rack.sign(rack.genesis(shared_watts, node))
        await until(lambda: node.state == "enforcing")
        await until(lambda: node.device.requested_watts > node.device.minimum_watts)
        assert node.host is not None
        assert await node.host.wait_persisted() is None
    node.device.enforced_watts = node.device.requested_watts = 700


def spoil(node: Node) -> None:
    path = node.machine.folder / "power" / "ledger-rack:r01.log"
    path.write_bytes(b"esnode power-ledger 2\nwhatever")


async def test_unusable_ledger_holds_the_node_at_its_minimum(rack: Rack) -> None:
    node = rack.first
    await govern(rack, node)
    spoil(node)

    async with node.running():
        await until(lambda: node.state == "unavailable")
        await until(lambda: node.device.enforced_watts == 200)
        gate = controller_of(node).deps.gate
        reason = gate.reason
        # A driver reload resets the limit.
        node.device.enforced_watts = node.device.requested_watts = 700
        await until(lambda: node.device.enforced_watts == 200)

    assert not gate.is_open
    assert "later version" in reason


async def test_possible_share_holder_without_identity_is_held_at_its_minimum(
    rack: Rack, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = rack.first
    await govern(rack, node)
    monkeypatch.setattr(driver_module, "OFFLINE_DELAY_SECONDS", 0.2)
    monkeypatch.setattr(driver_module, "open_offline_host", lambda folder: None)

    async with node.alone():
        await until(lambda: node.device.enforced_watts == 200)

        assert not controller_of(node).deps.gate.is_open


async def test_gate_stays_closed_until_a_members_missing_devices_are_found(
    rack: Rack,
) -> None:
    async with AsyncExitStack() as stack:
        await rack.enter(stack)
        first, second = rack.nodes
        rack.sign(rack.genesis(400, first, second))
        await until(lambda: all(node.state == "enforcing" for node in rack.nodes))
        await until(lambda: slot_of(first, "gpu-02").get("grade") == "A")
        controller = controller_of(second)
        second.device.is_lost = True
        hardware = controller.hardware
        controller.detach_host()
        host = second.host
        assert host is not None
        await until(lambda: controller.governor is None)
        second.controller = again = second.make(NodePowerSettings(settle_seconds=SETTLE_SECONDS))
        # A reboot resets the limit.
        second.device.enforced_watts = second.device.requested_watts = 700
        second.machine.received.controller = again  # type: ignore[attr-defined]  # the ears of this test
        async with trio.open_nursery() as nursery:
            again.attach_host(host)
            nursery.start_soon(again.run)
            await until(lambda: second.state == "static")
            gate = again.deps.gate
            await until(lambda: "enforces no cap" in gate.reason)
            await until(lambda: slot_of(first, "gpu-02")["state"] == "missing")
            during = (gate.is_open, slot_of(first, "gpu-02")["grade"])

            second.device.is_lost = False
            await until(lambda: second.state == "enforcing", seconds=20)
            await until(lambda: slot_of(first, "gpu-02")["grade"] == "A")
            await until(lambda: gate.is_open)
            after = second.device.enforced_watts
            again.detach_host()
            nursery.cancel_scope.cancel()

    assert hardware is not again.hardware
    assert during == (False, "C")
    assert after == 400
    assert any("enforces no cap" in line for line in second.notices)


async def test_observing_node_with_an_account_keeps_its_gate_closed(rack: Rack) -> None:
    node = rack.first
    await govern(rack, node)
    terms = NodePowerSettings(
        settle_seconds=SETTLE_SECONDS, static_reason="observe", is_observing=True
    )

    async with node.running(terms):
        await until(lambda: "enforces no cap: observe" in controller_of(node).deps.gate.reason)
        state = controller_of(node).with_power_state(NodeState(agent_version="0"))

        assert state.is_power_unset
        assert slot_of(node, "gpu-01")["grade"] == "C"
        assert node.device.requested_watts == 700


async def test_externally_raised_gpu_is_unprotected_and_lowered_repeatedly(
    rack: Rack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(devices_module, "SETTLE_SECONDS", 0.1)
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: slot_of(node, "gpu-01").get("grade") == "A")
        held = node.device.enforced_watts

        async def raise_it() -> None:
            while True:
                node.device.enforced_watts = node.device.requested_watts = 700
                await trio.sleep(0.2)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(raise_it)
            await until(lambda: slot_of(node, "gpu-01")["grade"] == "C", seconds=20)
            nursery.cancel_scope.cancel()
        await until(lambda: node.device.enforced_watts == held)

    assert any("find and stop it" in line for line in node.notices)


async def test_a_gpu_that_forgets_its_limit_without_its_agent_makes_the_rack_unprotected(
    rack: Rack, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: slot_of(node, "gpu-01").get("grade") == "A")
        plain = node.snapshot

        def forgetting() -> Snapshot:
            (gpu,) = (snapshot := plain()).gpus
            assert gpu.reading is not None
            reading = replace(gpu.reading, is_persistence_enabled=False)
            return replace(snapshot, gpus=(replace(gpu, reading=reading),))

        monkeypatch.setattr(node, "snapshot", forgetting)
        await until(lambda: slot_of(node, "gpu-01")["grade"] == "C")
        why = str(slot_of(node, "gpu-01")["why"])
        monkeypatch.setattr(node, "snapshot", plain)
        await until(lambda: slot_of(node, "gpu-01")["grade"] == "A")

    assert "persistence mode is off" in why
    assert "nvidia-smi -pm 1" in why
    assert why in node.notices


async def test_a_gpu_that_was_silent_at_the_start_is_found_and_counted(rack: Rack) -> None:
    node = rack.first
    await govern(rack, node, 400)
    node.others["gpu-b"] = other = MemoryDevice(is_lost=True)

    async with node.running():
        gate = controller_of(node).deps.gate
        await until(lambda: any("gpu-b" in line for line in node.notices))
        await trio.sleep(3 * SETTLE_SECONDS)
        silent = (gate.is_open, slot_of(node, "gpu-01")["grade"])
        other.is_lost = False
        await until(lambda: gate.is_open, seconds=20)
        await until(lambda: slot_of(node, "gpu-01")["grade"] == "B")
        deps = controller_of(node).deps
        await until(lambda: not any("gpu-b" in line for line in deps.alarms), seconds=10)

    assert silent == (False, "C")
    assert node.device.enforced_watts + other.enforced_watts <= 600


async def test_a_gpu_that_falls_silent_leaves_its_rack_unprotected_within_seconds(
    rack: Rack,
) -> None:
    node = rack.first
    await govern(rack, node, 400)
    node.others["gpu-b"] = other = MemoryDevice()

    async with node.running():
        await until(lambda: slot_of(node, "gpu-01").get("grade") == "B", seconds=20)
        other.is_gone = True
        await until(lambda: slot_of(node, "gpu-01")["grade"] == "C", seconds=15)
        await until(lambda: bool(power_status_of(controller_of(node)).alarms))
        during = power_status_of(controller_of(node))
        other.is_gone = False
        await until(lambda: slot_of(node, "gpu-01")["grade"] == "B", seconds=20)
        await until(lambda: not power_status_of(controller_of(node)).alarms, seconds=10)

    assert any("gpu-b" in line for line in during.alarms)
    assert "gpu-b" in during.detail


async def test_device_drawing_above_its_lowered_limit_has_not_complied(rack: Rack) -> None:
    async with rack.first.running() as node:
        rack.sign(rack.genesis(300, node))
        await until(lambda: node.state == "enforcing")
        node.has_meter = False
        node.drawn_watts = 690.0
        rack.sign(BudgetSet(domain_id=RACK, budget_watts=FLOOR_WATTS + 100))
        await until(lambda: node.device.enforced_watts == 300)
        await until(lambda: any("the measured draw is counted" in line for line in node.notices))
        await trio.sleep(1.0)
        during = complied(node)
        node.drawn_watts = None
        await until(lambda: complied(node) == 3)

    assert during == 2


def complied(node: Node) -> int:
    view = power_status_of(controller_of(node)).view
    return 0 if view is None else view.ledgers[0].complied.sequence


def test_cap_unset_flag_is_compatible_with_older_agents() -> None:
    state = NodeState(agent_version="0", power_highest_watts=900.0, is_power_unset=True)

    bytes_count = len(encode_node_state(state))

    assert decode_node_state(encode_node_state(state)) == state
    assert bytes_count == len(encode_node_state(replace(state, is_power_unset=False))) + 1


async def test_lost_ledger_gives_no_shares_without_a_cluster(rack: Rack) -> None:
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: node.state == "enforcing")
        assert node.host is not None
        assert await node.host.wait_persisted() is None
    (node.machine.folder / "power" / "ledger-rack:r01.log").unlink()
    node.device.enforced_watts = node.device.requested_watts = 700  # a reboot resets the limit

    async with node.alone():
        await until(lambda: node.device.enforced_watts == 200)
        assert node.controller is not None
        assert not node.controller.deps.gate.is_open


async def test_message_to_a_stopped_power_session_is_harmless(rack: Rack) -> None:
    async with AsyncExitStack() as stack:
        await rack.enter(stack)
        first, second = rack.nodes
        rack.sign(rack.genesis(400, first, second))
        await until(lambda: all(node.state == "enforcing" for node in rack.nodes))
        assert first.controller is not None
        ended = first.controller.governor
        assert ended is not None
        ended.request_restart()
        await until(lambda: first.controller.governor is not ended)  # type: ignore[union-attr]

        first.demand_watts = 650.0  # a changed demand is sent to the rack twice
        ended.tick(first.snapshot(), [])


async def test_freeze_reaches_the_planner_and_allows_the_smallest_raise(rack):
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: node.state == "enforcing")
        power = node.controller
        assert power.governor.actuator.raise_watts_min > 1

        rack.sign(encode_freeze_command(FreezeCommand(rack=None, reason="a test")))

        await until(lambda: power.hardware.devices.policy.is_frozen)
        await until(lambda: power.governor.actuator.raise_watts_min == 1)


async def test_diskless_node_with_a_slot_closes_the_gate_for_jobs_and_schedulers(rack):
    settings = NodePowerSettings(settle_seconds=SETTLE_SECONDS, static_reason="state is on tmpfs")
    async with rack.first.running(settings) as node:
        gate = node.controller.deps.gate
        await until(lambda: gate.is_open)

        rack.sign(rack.genesis(150, node))

        await until(lambda: "tmpfs" in gate.reason)
        assert power_gate_of(node.controller) == (False, gate.reason)


async def test_gate_of_a_larger_machine_names_the_floor_that_it_needs(rack):
    rack.first.device.minimum_watts = 600
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))

        await until(lambda: "--floor 700W" in node.controller.deps.gate.reason)

"""Two nodes keep a rack's budget with their real power control and networking, on fake GPUs."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

from cluster.power.ledger.commands import (
    BudgetSet,
)
from esnode.power.node.dependencies import NodePowerSettings
from esnode.power.node.view import power_status_of
from tests.support.harness.cluster.hosts import (
    until,
)
from tests.support.harness.power.component_racks import (
    FLOOR_WATTS,
    RACK,
    Rack,
)


@pytest.fixture
def rack(tmp_path: Path) -> Rack:
    return Rack(tmp_path)


async def test_no_limit_is_written_without_a_budget(rack: Rack) -> None:
    async with rack.first.running() as node:
        await until(lambda: node.state == "ungoverned")
        await trio.sleep(0.5)

        assert node.controller is not None
        assert node.controller.deps.gate.is_open
        assert node.device.requested_watts == 700


async def test_two_nodes_keep_a_budget_rebalance_and_obey_a_cut(rack: Rack) -> None:
    async with AsyncExitStack() as stack:
        await rack.enter(stack)
        first, second = rack.nodes
        rack.sign(rack.genesis(400, first, second))
        await until(lambda: all(node.state == "enforcing" for node in rack.nodes))
        await until(lambda: [node.device.enforced_watts for node in rack.nodes] == [400, 400])

        second.demand_watts = 650.0
        await until(lambda: second.share_watts > 330, seconds=20)
        assert first.device.enforced_watts + second.device.enforced_watts <= 2 * 200 + 400

        rack.sign(BudgetSet(domain_id=RACK, budget_watts=2 * FLOOR_WATTS + 200))
        await until(
            lambda: first.device.enforced_watts + second.device.enforced_watts <= 2 * 200 + 200
        )

        assert first.notices == second.notices == []


async def test_restarted_node_keeps_its_shares_and_cap(rack: Rack) -> None:
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: node.state == "enforcing" and node.device.enforced_watts == 350)
    assert node.device.enforced_watts == 350  # the agent raised no limit when it stopped

    node.device.enforced_watts = node.device.requested_watts = 700  # a reboot resets the limit
    async with node.running():
        assert node.controller is not None
        gate = node.controller.deps.gate
        await until(lambda: gate.is_governed)
        assert not gate.is_open
        await until(lambda: gate.is_open)
        assert node.device.enforced_watts == 350


async def test_share_holder_keeps_its_cap_without_its_cluster(rack: Rack) -> None:
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: node.state == "enforcing")
        assert node.host is not None
        assert await node.host.wait_persisted() is None
    node.device.enforced_watts = node.device.requested_watts = 700  # a reboot resets the limit

    async with node.alone():
        assert node.controller is not None
        controller = node.controller
        gate = controller.deps.gate
        await until(lambda: gate.is_governed)
        assert not gate.is_open
        controller.detach_host()  # as when the cluster host fails to bind its port
        await until(lambda: gate.is_open)
        assert node.device.enforced_watts == 350
        known = power_status_of(controller)
        assert (known.state, known.node) == ("enforcing", "gpu-01")
        assert "the cluster service is not running" in known.detail

        async with node.machine.running() as host:
            controller.attach_host(host)
            await until(lambda: controller.governor is not None and controller.host is host)
            await until(
                lambda: power_status_of(controller).detail == "its part of the budget of rack:r01"
            )
            assert node.device.enforced_watts == 350
            controller.detach_host()


async def test_lost_ledger_gives_no_shares(rack: Rack) -> None:
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: node.state == "enforcing")
        host = node.host
        assert host is not None
        assert await host.wait_persisted() is None
    (node.machine.folder / "power" / "ledger-rack:r01.log").unlink()

    async with node.running():
        await until(lambda: node.state == "quarantined")
        await until(lambda: node.device.enforced_watts == 200)

    assert any("its ledger is missing" in line for line in node.notices)


async def test_refusing_hardware_keeps_its_shares_and_closes_the_gate(rack: Rack) -> None:
    rack.first.device.refuses = True
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        assert node.controller is not None
        deps = node.controller.deps
        await until(lambda: deps.counts["refusals"] > 0, seconds=20)

        view = power_status_of(node.controller).view
        assert view is not None
        assert view.actuator.is_refusing
        assert not deps.gate.is_open


@pytest.mark.parametrize(
    ("terms", "state"),
    [
        pytest.param(
            NodePowerSettings(settle_seconds=1.0, static_reason="not root"), "static", id="static"
        ),
        pytest.param(
            NodePowerSettings(settle_seconds=1.0, static_reason="observe", is_observing=True),
            "observing",
            id="observing",
        ),
    ],
)
async def test_a_node_that_may_not_write_opens_no_ledger_and_shows_its_rack(
    rack: Rack, terms: NodePowerSettings, state: str
) -> None:
    async with rack.first.running(terms) as node:
        rack.sign(rack.genesis(150, node))
        assert node.controller is not None
        controller = node.controller
        await until(lambda: controller.deps.facts.has_capped_slot)

        assert power_status_of(controller).domain_configs
        assert node.state == state
        assert controller.deps.gate.is_open == terms.is_observing
        assert node.device.requested_watts == 700
        assert not list((node.machine.folder / "power").glob("ledger-*"))


async def test_member_without_a_slot_is_parked_at_its_minimum(rack: Rack) -> None:
    async with AsyncExitStack() as stack:
        await rack.enter(stack)
        first, second = rack.nodes
        rack.sign(rack.genesis(300, first))
        await until(lambda: second.state == "parked")
        await until(lambda: second.device.enforced_watts == 200)

        assert second.controller is not None
        await until(lambda: power_status_of(second.controller).view is not None)
        gate = second.controller.deps.gate
        await until(lambda: "has no slot" in gate.reason)
        assert not gate.is_open


async def test_disk_failure_delays_a_transfer_until_it_is_persisted(
    rack: Rack,
) -> None:
    async with AsyncExitStack() as stack:
        await rack.enter(stack)
        first, second = rack.nodes
        rack.sign(rack.genesis(400, first, second))
        await until(lambda: all(node.state == "enforcing" for node in rack.nodes))
        assert first.controller is not None
        logs = first.controller.deps.ledger_store
        await until(lambda: not any(logs._queues.values()))
        ledger = logs.folder / "ledger-rack:r01.log"
        aside = ledger.with_name("aside")
        ledger.rename(aside)
        ledger.mkdir()

        second.demand_watts = 650.0
        await until(lambda: logs.error is not None, seconds=20)
        await trio.sleep(1.0)
        during = (first.share_watts, second.share_watts, second.device.enforced_watts)
        known = power_status_of(first.controller)
        ledger.rmdir()
        aside.rename(ledger)
        await until(lambda: second.share_watts > 330, seconds=20)

        assert during == (200, 200, 400)
        assert known.has_disk_error
        assert known.alarms
        assert logs.error is None

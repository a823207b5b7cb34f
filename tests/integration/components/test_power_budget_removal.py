"""When a node's budget is removed, its GPUs get their default limits back, unless other limits
apply.

Also tests setting a budget again.
"""

import pytest

from cluster.base.structs import replace
from cluster.power.ledger.commands import BudgetSet
from cluster.power.units import WATTS_MAX, PowerDomainId
from esnode.power.enforce.boot_records import has_budget_limits
from esnode.power.node import controller
from esnode.power.node.dependencies import NodePowerSettings
from esnode.power.plan.arbiter import ClaimSource
from tests.support.harness.cluster.hosts import until
from tests.support.harness.power.component_racks import RACK, SETTLE_SECONDS, Rack

REMOVAL = BudgetSet(domain_id=RACK, budget_watts=WATTS_MAX)
RESTORATION = BudgetSet(domain_id=RACK, budget_watts=500)


@pytest.fixture
def rack(tmp_path, monkeypatch):
    monkeypatch.setattr(controller, "DISCOVER_SOON_SECONDS", 0.3)
    return Rack(tmp_path)


async def cap_at_350_watts(rack, node):
    rack.sign(rack.genesis(150, node))
    await until(lambda: node.state == "enforcing" and node.device.enforced_watts == 350)
    assert await node.host.wait_persisted() is None


def is_ungoverned(node):
    gate = node.controller.deps.gate
    return node.state == "ungoverned" and gate.is_open and not gate.is_governed


async def test_default_limit_is_restored_only_once(rack):
    async with rack.first.running() as node:
        await cap_at_350_watts(rack, node)
        rack.sign(REMOVAL)
        await until(lambda: is_ungoverned(node) and node.device.enforced_watts == 700)
        await until(lambda: not has_budget_limits(node.machine.folder / "power"))
        assert await node.host.wait_persisted() is None
    node.device.enforced_watts = node.device.requested_watts = 555

    async with node.running():
        await until(lambda: is_ungoverned(node))
        assert node.device.requested_watts == 555
        rack.sign(RESTORATION)
        await until(lambda: node.state == "enforcing" and node.device.enforced_watts == 400)


async def test_refused_default_limit_is_reported_and_retried(rack):
    async with rack.first.running() as node:
        await cap_at_350_watts(rack, node)
        node.device.refuses = True
        rack.sign(REMOVAL)
        await until(lambda: any("not accepted" in line for line in node.controller.deps.alarms))
        node.device.refuses = False
        await until(lambda: node.device.enforced_watts == 700)


async def test_thermal_limit_outlasts_the_budget_and_ends_at_the_default(rack):
    async with rack.first.running() as node:
        await cap_at_350_watts(rack, node)
        limits, source = node.controller.limits, ClaimSource.THERMAL
        limits.table.claim(source, "gpu", 300, found_watts=350)
        await limits.sync(source, "test")
        await until(lambda: node.device.enforced_watts == 300)

        rack.sign(REMOVAL)
        await until(lambda: is_ungoverned(node))
        assert node.device.requested_watts == 300
        limits.table.release(source, "gpu")
        assert await limits.sync(source, "test") == {"gpu": "restored to 700 W"}


async def test_node_that_requires_a_budget_stays_lowest(rack):
    settings = NodePowerSettings(settle_seconds=SETTLE_SECONDS, budget_racks=("r01",))
    async with rack.first.running(settings) as node:
        await cap_at_350_watts(rack, node)
        rack.sign(REMOVAL)
        await until(lambda: "power_budget_racks" in node.controller.deps.gate.reason)
        await until(lambda: node.device.enforced_watts == 200)
        assert await node.host.wait_persisted() is None

    async with node.running():
        await until(lambda: is_ungoverned(node) and node.device.enforced_watts == 700)


async def test_gate_of_a_node_without_power_control_follows_the_budget(rack):
    async with rack.first.running() as node:
        await cap_at_350_watts(rack, node)

    async with node.running(NodePowerSettings(settle_seconds=1, static_reason="not root")):
        gate = node.controller.deps.gate
        await until(lambda: "enforces no cap" in gate.reason)
        rack.sign(REMOVAL)
        await until(lambda: gate.is_open)
        rack.sign(RESTORATION)
        await until(lambda: "enforces no cap" in gate.reason)


async def test_other_domain_keeps_its_cap(rack):
    async with rack.first.running() as node:
        await cap_at_350_watts(rack, node)
        rack.sign(replace(rack.genesis(300, node), domain_id=PowerDomainId("feed-a:r01")))
        await until(lambda: len(node.controller.deps.rack_state.domain_configs) == 2)

        rack.sign(REMOVAL)
        await until(lambda: node.state == "enforcing" and node.device.enforced_watts == 500)
        rack.sign(RESTORATION)
        await until(lambda: node.state == "enforcing" and node.device.enforced_watts == 400)


async def test_hold_for_a_required_budget_ends_after_a_restart_without_the_setting(rack):
    settings = NodePowerSettings(settle_seconds=SETTLE_SECONDS, budget_racks=("r01",))
    rack.first.device.enforced_watts = rack.first.device.requested_watts = 555
    async with rack.first.running(settings) as node:
        await until(lambda: node.device.enforced_watts == 200)

    async with node.running():
        await until(lambda: is_ungoverned(node) and node.device.enforced_watts == 555)

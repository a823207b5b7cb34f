"""A budget only lowers a GPU's original limit, and its removal restores that limit."""

import json
import math
import threading
from types import SimpleNamespace

import pytest
import trio

from cluster.base.structs import replace
from esnode.control.claimed_limits import ClaimedLimits
from esnode.drivers.limits.rapl import RaplLimits
from esnode.power.budgets.explanation import explain
from esnode.power.enforce import original_store
from esnode.power.enforce.boot_records import record_budget_limits
from esnode.power.enforce.original_store import OriginalStore
from esnode.power.enforce.setter import PowerSetter
from esnode.power.forecast.uncapped_draw import UncappedDraws
from esnode.power.gate import PowerGate, gate_document
from esnode.power.measure.compliance import ComplianceMonitor
from esnode.power.measure.device_draws import DeviceLoad
from esnode.power.measure.supply import Efficiency
from esnode.power.node.limit_manager import LimitManager
from esnode.power.node.view import device_facts
from esnode.power.plan.arbiter import ClaimSource
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.report.status import describe_devices
from tests.support.fakes.inline_calls import InlineCalls, InlineCapWriter
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices

AMPLE = 5000


class CappedNode:
    """A node with a lossless power supply, so that its cap equals the sum of its
    devices' limits.
    """

    def __init__(self, folder):
        self.folder, self.now, self.boot_id = folder, 0.0, "first"
        self.gpu = MemoryDevice(default_watts=700)
        self.make_backend = lambda: MemoryDevices({"gpu": self.gpu})

    async def start(self, **options):
        journal = SimpleNamespace(append=lambda entry: None)
        setter = PowerSetter([self.make_backend()], journal, make_calls=InlineCalls)
        lossless = Efficiency(points=((0, 1.0),))
        self.devices = PowerDevices(settle_seconds=2, rest_watts=0, efficiency=lossless, **options)
        self.writer = InlineCapWriter(
            setter, self.devices, clock=lambda: self.now, notify=lambda notice: None
        )
        self.store = OriginalStore(self.folder, self.boot_id)
        self.devices.originals, self.writer.before_write = self.store.originals, self.store.save
        self.gate = PowerGate()
        self.power = SimpleNamespace(
            hardware=self.writer,
            governor=None,
            uncapped_draws=UncappedDraws(),
            declared_work={},
            static_reason="",
            deps=SimpleNamespace(gate=self.gate),
        )
        self.power.limits = LimitManager(self.power)
        self.job = ClaimedLimits(self.power, ClaimSource.JOB, "test")
        await self.writer.discover()

    async def cap(self, watts):
        record_budget_limits(self.folder, True)
        self.gate.open(is_governed=True)
        (self.folder / "gate.json").write_text(gate_document(self.gate, boot_id=self.boot_id))
        self.power.governor, self.devices.cap_watts = (
            object(),
            watts + self.devices.chassis.rest_watts,
        )
        for _ in range(4):
            self.now += 5
            await self.writer.poll()
            await self.writer.rebalance("test")
        await self.store.save()
        return self.gpu.requested_watts

    async def remove_budget(self):
        self.power.governor = None
        assert await self.power.limits.restore_defaults("test")
        self.gate.update("", is_governed=False)
        return self.gpu.requested_watts

    async def end_job(self):
        self.job.update_target("gpu", None)
        for _ in range(3):
            self.now += 5
            await self.job.write()
        assert not self.job.claims
        return self.gpu.requested_watts

    def set_limit(self, watts):
        self.gpu.requested_watts = self.gpu.enforced_watts = watts

    def explanation(self):
        devices = describe_devices(SimpleNamespace(devices=device_facts(self.power)))
        document = {"node": "n1", "rack": "r01", "currencies": [], "state": "", "devices": devices}
        return " ".join(explain(document | {"gate": {"is_open": True}}, "n1"))


@pytest.fixture
def node(tmp_path, monkeypatch):
    # Each restart must find the records, however slow this machine's disk is.
    monkeypatch.setattr(original_store, "_WAIT_SECONDS", math.inf)
    return CappedNode(tmp_path)


async def test_stalled_disk_delays_a_limit_by_a_quarter_of_a_second(tmp_path, autojump_clock):
    store = OriginalStore(tmp_path, "boot")
    released = threading.Event()
    store._write = lambda data: released.wait()
    try:
        await store.save()
        await store.save()
    finally:
        released.set()

    assert trio.current_time() == 0.25


@pytest.mark.parametrize(
    ("default", "found", "holder"),
    [
        (700, 450, "the site"),
        (500, 500, "the vendor"),
        (500, 600, "the site"),
        (700, 200, "the site"),
    ],
)
async def test_budget_keeps_and_restores_the_found_limit(node, default, found, holder):
    node.gpu.default_watts = default
    node.set_limit(found)
    await node.start()
    assert await node.cap(AMPLE) == found
    assert f"GPU 0: held at {found} W by {holder}" in node.explanation()
    assert await node.cap(300) == min(found, 300)
    await node.start()
    assert await node.cap(AMPLE) == found
    await node.cap(300)
    await node.start()
    assert await node.remove_budget() == found


async def test_explanation_names_the_program_for_which_the_node_keeps_watts(node):
    await node.start()
    await node.cap(300)
    assert "another program" not in node.explanation()

    for _ in range(4):
        node.set_limit(700)
        assert await node.cap(300) == 300
    await node.cap(AMPLE)

    assert "GPU 0: another program keeps raising the limit" in node.explanation()


async def test_raise_setting_exceeds_the_original_only_under_the_budget(node):
    node.set_limit(450)
    await node.start(may_exceed_originals=True)
    assert await node.cap(AMPLE) == 700
    await node.start(may_exceed_originals=True)
    assert await node.remove_budget() == 450


@pytest.mark.parametrize("is_agent_down", [False, True])
@pytest.mark.parametrize("watts", [250, 400, 650])
async def test_site_limit_set_under_a_budget_becomes_the_original(node, watts, is_agent_down):
    node.set_limit(500)
    await node.start()
    await node.cap(300)
    node.set_limit(watts)
    if is_agent_down:
        await node.start()
    assert await node.cap(300) == min(watts, 300)
    assert await node.cap(AMPLE) == watts
    assert not node.writer.ongoing_problems
    await node.start()
    assert await node.remove_budget() == watts


@pytest.mark.parametrize(("after_boot", "expected"), [(700, 700), (450, 450), (300, 500)])
async def test_original_after_a_reboot_is_the_found_limit_unless_ours(node, after_boot, expected):
    node.set_limit(500)
    await node.start()
    await node.cap(300)
    node.boot_id = "second"
    node.set_limit(after_boot)
    await node.start()
    assert await node.cap(AMPLE) == expected


async def test_unrecorded_hold_at_the_minimum_is_not_a_site_limit(node):
    await node.start()
    await node.cap(AMPLE)
    node.set_limit(200)
    await node.start()
    assert await node.cap(AMPLE) == 700


@pytest.mark.parametrize("cause", ["upgrade", "rollback", "damaged file"])
async def test_cap_of_an_agent_without_records_is_not_a_site_limit(node, cause):
    await node.start()
    await node.cap(300)
    node.set_limit(420)
    gate = json.loads((node.folder / "gate.json").read_text())
    if cause != "damaged file":
        del gate["has_originals"]
    (node.folder / "gate.json").write_text(json.dumps(gate))
    if cause != "rollback":
        (node.folder / "original-limits.json").write_text("{")
    await node.start()
    assert await node.cap(AMPLE) == 700


async def test_bmc_limit_is_named_and_leaves_no_request_behind(node):
    node.gpu.bmc_watts = 500
    await node.start()
    assert await node.cap(AMPLE) == 501
    assert "GPU 0: held at 500 W by the BMC" in node.explanation()
    assert await node.remove_budget() == 700


async def test_claim_under_a_bmc_limit_restores_the_request(node):
    node.gpu.bmc_watts = 500
    await node.start()
    node.gate.open()
    node.job.claim("gpu", 400, await node.job.poll("gpu"))
    await node.job.write()
    assert await node.end_job() == 700


async def test_job_limit_outlasts_a_budget_removed_while_the_agent_is_down(node):
    await node.start()
    await node.cap(352)
    await node.start()
    node.job.resume("gpu", 600, 352)  # as agents before 0.4.0 stored it
    await node.job.write()
    assert await node.remove_budget() == 600
    await node.job.write()
    assert node.gpu.requested_watts == 600
    assert await node.end_job() == 700


async def test_restart_does_not_lower_a_gpu_to_a_stale_original(node):
    await node.start()
    await node.cap(468)
    await node.start()
    node.job.resume("gpu", 600, 200)
    await node.job.write()
    assert await node.cap(468) == 468


async def test_claim_of_an_older_agent_is_not_a_site_limit(node):
    node.set_limit(400)
    await node.start()
    node.job.resume("gpu", 400, 650)
    await node.job.write()
    assert await node.cap(AMPLE) == 400
    assert await node.end_job() == 400
    assert await node.cap(AMPLE) == 650


@pytest.mark.parametrize("found", [100, 300, 420])
async def test_cpu_keeps_and_regains_its_firmware_limit(node, tmp_path, found):
    zone = tmp_path / "class/powercap/intel-rapl:0"
    zone.mkdir(parents=True)
    files = {"name": "package-0", "enabled": 1, "constraint_0_name": "long_term"}
    files |= {
        "constraint_0_max_power_uw": 350_000_000,
        "constraint_0_power_limit_uw": found * 10**6,
    }
    for name, value in files.items():
        (zone / name).write_text(f"{value}\n")

    def limit():
        return int((zone / "constraint_0_power_limit_uw").read_text()) // 10**6

    node.make_backend = lambda: RaplLimits(str(tmp_path), memory=tmp_path)
    await node.start()
    await node.cap(AMPLE)
    assert limit() == found
    await node.cap(200)
    assert limit() == node.devices.parts()[0].enforced_watts == min(found, 200)
    await node.start()
    await node.remove_budget()
    assert limit() == found


@pytest.mark.parametrize(("lowest_draw", "is_counted"), [(240, True), (400, False)])
async def test_gpu_slightly_above_its_lowest_limit_counts_at_its_draw(
    node, lowest_draw, is_counted
):
    other = MemoryDevice()
    node.make_backend = lambda: MemoryDevices({"gpu": node.gpu, "other": other})
    await node.start()
    node.devices.set_policy(replace(node.devices.policy, weights={"other": 10}))
    await node.cap(700)
    assert node.gpu.requested_watts == 200
    for _ in range(200):
        node.now += 0.5
        draws = {"gpu": max(lowest_draw, node.gpu.enforced_watts), "other": other.enforced_watts}
        loads = {
            name: DeviceLoad(draw_watts=watts, is_capped=True, age_seconds=0.0)
            for name, watts in draws.items()
        }
        node.devices.record_loads(loads, node.now)
        await node.writer.rebalance("test")
    assert (node.devices.drawn_watts(node.now) <= node.devices.cap_watts) == is_counted
    assert (not node.writer.ongoing_problems) == is_counted
    assert ("cannot reach the lowest limit" in node.explanation()) == is_counted


async def test_probe_exceeds_neither_a_claim_nor_a_pending_limit(node):
    await node.start()
    node.gpu.is_late = True
    await node.cap(500)
    assert [limit.watts for limit in node.devices.test_reductions()] == [499]
    node.job.claim("gpu", 442, 700)
    await node.job.write()
    assert node.devices.test_reductions()[0].watts <= 442


@pytest.mark.parametrize("low_seconds", [4, 20])
@pytest.mark.parametrize(("floor_watts", "counted_watts"), [(100, None), (112, 115)])
def test_tail_of_an_averaging_sensor_is_not_the_lowest_draw(
    floor_watts, counted_watts, low_seconds
):
    monitor = ComplianceMonitor(2.0)
    for second in range(100):
        is_low = 10 <= second < 10 + low_seconds
        watts = floor_watts + (350 - floor_watts) * math.exp(10 - second) if is_low else 350
        monitor.record_limit("gpu", 100 if is_low else 350, second, 100)
        assert monitor.record_draws({"gpu": (watts, 0.0)}, second) == ()

    # A short period at a low limit cannot tell the lowest draw from one that is still falling.
    expected = counted_watts if low_seconds == 20 else None
    assert monitor.lowest_draw_watts("gpu") == pytest.approx(expected, abs=3)


def test_lowest_draw_is_kept_under_load_and_forgotten_when_idle():
    monitor = ComplianceMonitor(2.0)
    for second in range(300):
        limit = 200 if second < 10 else 250
        monitor.record_limit("gpu", limit, second, 200)
        monitor.record_draws({"gpu": (max(240, limit) if second < 200 else 70, 0.0)}, second)
        if second == 199:
            assert monitor.lowest_draw_watts("gpu") == 245
    assert monitor.lowest_draw_watts("gpu") is None

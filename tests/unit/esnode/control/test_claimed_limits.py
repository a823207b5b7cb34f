"""A GPU may apply a new power limit only after a delay.

Even during that delay, the agent must record the right original limit, and later restore it.
"""

from types import SimpleNamespace

import pytest

from esnode.control.claimed_limits import ClaimedLimits
from esnode.drivers.limits.base import FoundDevices
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter.journal import Journal
from esnode.power.enforce.setter.setter import PowerSetter
from esnode.power.node.limit_manager import LimitManager
from esnode.power.plan.arbiter import ClaimSource
from esnode.power.plan.device_limits import PowerDevices


class SlowGpu:
    """Enforces a requested limit only when the test says so."""

    name = "gpu"
    requested_watts = enforced_watts = 700

    def discover(self):
        return FoundDevices(devices=("a",))

    def limit_range(self, device):
        return LimitRange(device=device, kind="gpu", minimum_watts=200, maximum_watts=700)

    def enforced(self, device):
        return EnforcedLimit(
            device=device, enforced_watts=self.enforced_watts, requested_watts=self.requested_watts
        )

    def set_limit(self, device, watts):
        self.requested_watts = watts


@pytest.fixture
def gpu():
    return SlowGpu()


@pytest.fixture
async def limits(gpu, tmp_path):
    devices = PowerDevices(settle_seconds=2, rest_watts=None)
    writer = CapWriter(
        PowerSetter([gpu], Journal(tmp_path)),
        devices,
        clock=lambda: 0.0,
        notify=lambda notice: None,
    )
    await writer.discover()
    dependencies = SimpleNamespace(gate=SimpleNamespace(is_open=True))
    power = SimpleNamespace(hardware=writer, governor=None, static_reason="", deps=dependencies)
    power.limits = LimitManager(power)
    return ClaimedLimits(power, ClaimSource.THERMAL, "test")


async def test_an_administrators_pending_limit_is_the_original(gpu, limits):
    gpu.requested_watts = 450
    assert await limits.poll("a") == 450


async def test_a_limit_that_is_lifted_before_it_applies_is_restored(gpu, limits):
    limits.claim("a", 200, 700)
    await limits.write()
    limits.update_target("a", None)
    await limits.write()
    gpu.enforced_watts = 200
    await limits.write()
    assert gpu.requested_watts == 700

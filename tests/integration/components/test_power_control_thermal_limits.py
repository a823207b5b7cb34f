"""A limit that cools a hot GPU never lets the node exceed its share of the rack's budget."""

from dataclasses import dataclass, field
from pathlib import Path

import pytest
import trio

from esnode.control.cooling.limits import ThermalLimits
from tests.support.fakes.limit_devices import MemoryDevice
from tests.support.harness.cluster.hosts import until
from tests.support.harness.power.component_racks import Rack


@dataclass
class RecordingDevice(MemoryDevice):
    """A device that records every requested limit."""

    asked_watts: list[int] = field(default_factory=list)

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if name == "requested_watts" and "asked_watts" in self.__dict__:
            self.asked_watts.append(self.requested_watts)


@pytest.fixture
def rack(tmp_path: Path) -> Rack:
    return Rack(tmp_path)


async def test_resumed_thermal_limit_never_exceeds_the_power_share(
    rack: Rack,
) -> None:
    device = rack.first.device = RecordingDevice()
    async with rack.first.running() as node:
        rack.sign(rack.genesis(150, node))
        await until(lambda: node.state == "enforcing")
        await until(lambda: node.device.requested_watts == 350)
        assert node.host is not None
        assert await node.host.wait_persisted() is None
    assert device.requested_watts == 350
    device.asked_watts.clear()

    async with rack.first.running() as node, trio.open_nursery() as nursery:
        assert node.controller is not None
        limits = ThermalLimits(node.controller)
        limits.resume("gpu", 600, 700)

        async def hold() -> None:
            while True:
                await limits.write()
                await trio.sleep(0.02)

        nursery.start_soon(hold)
        await until(lambda: node.state == "enforcing")
        await trio.sleep(2.5)  # the cap is divided among the devices once a second
        assert max(device.asked_watts, default=0) <= 350

        limits.update_target("gpu", 300)
        await until(lambda: device.enforced_watts == 300)
        nursery.cancel_scope.cancel()

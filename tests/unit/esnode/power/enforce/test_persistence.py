"""The agent turns on NVIDIA's persistence mode while its node has a budget, and undoes that
afterwards.

The tests use the stand-in NVML library.
"""

import pytest
import trio

from esnode.drivers.limits.gpu import GpuLimits
from esnode.drivers.nvml import NvmlDriver
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.persistence import PersistenceKeeper
from esnode.power.enforce.setter import Journal, PowerSetter
from esnode.power.enforce.setter.messages import (
    decode_reply,
    decode_request,
    encode_reply,
    encode_request,
)
from esnode.power.plan.device_limits import PowerDevices
from tests.support.fakes.nvml_library.library import NvmlLibrary, uuid_of

NO_PERMISSION = 4


class EncodingSetter(PowerSetter):
    def ask(self, request):
        return decode_reply(encode_reply(super().ask(decode_request(encode_request(request)))))


@pytest.fixture
def library(tmp_path):
    library = NvmlLibrary(tmp_path)
    library.change({"persistence_mode": 0}, gpu=0)
    library.change({"persistence_mode": 1}, gpu=1)
    with library.loaded_here():
        yield library


@pytest.fixture
async def writer(tmp_path, library):
    driver = NvmlDriver(sysfs_path=tmp_path / "sys")
    writer = CapWriter(
        EncodingSetter([GpuLimits(driver)], Journal(tmp_path), deadline_seconds=60),
        PowerDevices(settle_seconds=2.0, rest_watts=100),
        clock=lambda: 100.0,
        notify=lambda notice: None,
    )
    await writer.discover()
    yield writer
    driver.release()


def modes(library):
    return [int(library.read(f"gpu.{gpu}.persistence_mode")) for gpu in (0, 1)]


async def govern(folder, writer, until):
    keeper = PersistenceKeeper(folder)
    keeper.observe(frozenset({uuid_of(0)}))
    with trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keeper.keep_on, writer, "boot-1")
            while not until(keeper):  # noqa: ASYNC110  # the library's state is a file
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
    return keeper


@pytest.mark.parametrize(
    ("boot_id", "limit_watts", "expected"),
    [
        pytest.param("boot-1", 700, [0, 1], id="restored"),
        pytest.param("boot-2", 700, [1, 1], id="turned-on-by-the-site-after-a-reboot"),
        pytest.param("boot-1", 400, [1, 1], id="needed-for-the-sites-limit"),
    ],
)
async def test_later_agent_undoes_only_what_the_budget_did(
    tmp_path, library, writer, boot_id, limit_watts, expected
):
    await govern(tmp_path, writer, until=lambda _: modes(library) == [1, 1])
    limits = dict.fromkeys(("power_limit", "enforced_power_limit"), 1000 * limit_watts)
    library.change(limits, gpu=0)
    await writer.poll()

    await PersistenceKeeper(tmp_path).restore(writer, boot_id)

    assert modes(library) == expected


async def test_refusal_is_reported_until_the_mode_is_on(tmp_path, library, writer):
    library.fail("nvmlDeviceSetPersistenceMode", NO_PERMISSION)

    keeper = await govern(tmp_path, writer, until=lambda keeper: keeper.refusals)

    assert "nvmlDeviceSetPersistenceMode" in keeper.refusals[uuid_of(0)]
    assert writer.error is None
    keeper.observe(frozenset())
    assert not keeper.refusals

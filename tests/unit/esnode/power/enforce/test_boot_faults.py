"""Tests a node's power cap when it finds unusual hardware at its start.

Examples are an accelerator without a supported driver, a limit above the device's stated range, and
a device that refuses limits.
"""

from pathlib import Path

import pytest

from cluster.base.ids import NodeId
from cluster.power.enforcement_grade import SlotObservation, grade_enforcement
from cluster.power.ledger.state import NO_VERSION
from esnode.base.inputs.errors import BadValue
from esnode.config.values import parse_pci_address
from esnode.drivers.accelerators import AcceleratorScanner
from esnode.drivers.limits.rapl import RaplLimits
from esnode.power.enforce.boot_records import check_gpu_count, was_capped_this_boot
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter import Journal, PowerSetter
from esnode.power.gate import FILE, PowerGate, gate_document
from esnode.power.plan.device_limits import PowerDevices
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices

ADDRESS = "0000:3b:00.0"


def write_device(
    sysfs: Path, pci_id: str, kind: str, driver: str, address: str = ADDRESS, **files: int
) -> None:
    (folder := sysfs / "bus/pci/devices" / address).mkdir(parents=True)
    uevent = f"PCI_CLASS={kind}\nPCI_ID={pci_id}\nPCI_SLOT_NAME={address}\n"
    (folder / "uevent").write_text(uevent + (f"DRIVER={driver}\n" if driver else ""))
    for name, value in files.items():
        (folder / name).write_text(f"{value}\n")


async def capped(
    sysfs: Path, gpu: MemoryDevice, rest_watts: int | None = 100, ignored: tuple[str, ...] = ()
) -> CapWriter:
    """Return the component that applies a node's cap, after it has applied one that leaves the GPU
    500 W.
    """
    setter = PowerSetter(
        [MemoryDevices({"gpu": gpu})],
        Journal(sysfs),
        scan_bus=lambda: AcceleratorScanner(sysfs).unbounded(()),
    )
    devices = PowerDevices(settle_seconds=0.1, rest_watts=rest_watts)
    writer = CapWriter(setter, devices, clock=lambda: 0.0, notify=lambda _: None, ignored=ignored)
    await writer.discover()
    cap_watts = devices.lowest_watts + 330
    await writer.set_cap(cap_watts, "test", lambda *_: None, is_overtaken=lambda: True)
    return writer


@pytest.mark.parametrize(
    "device",
    [
        ("10DE:2330", "30200", ""),
        ("10DE:2330", "30200", "nvidia"),
        ("10DE:2330", "30200", "nouveau"),
        ("10DE:2330", "30200", "vfio-pci"),
        ("1002:74A1", "120000", ""),
        ("1002:740F", "38000", "amdgpu"),
        ("8086:0BD5", "38000", "i915"),
        ("8086:E20B", "30000", ""),
        ("1DA3:1020", "120000", ""),
    ],
)
async def test_unlisted_accelerator_holds_the_others_lowest(
    tmp_path: Path, device: tuple[str, str, str]
) -> None:
    write_device(tmp_path, *device)
    devices = (await capped(tmp_path, gpu := MemoryDevice())).devices

    assert devices.in_force_watts is None
    assert ADDRESS in devices.unbounded[0]
    assert gpu.enforced_watts == gpu.minimum_watts


async def test_integrated_virtual_and_ignored_devices_need_no_limit(tmp_path: Path) -> None:
    write_device(tmp_path, "8086:A780", "30000", "i915", "0000:00:02.0")
    write_device(
        tmp_path, "1002:164E", "30000", "amdgpu", "0000:0c:00.0", mem_info_vram_total=2**29
    )
    write_device(tmp_path, "1A03:2000", "30000", "ast", "0000:03:00.0")
    write_device(tmp_path, "10DE:2330", "30200", "nvidia", "0000:3b:00.4", physfn=0)
    write_device(tmp_path, "10DE:128B", "30000", "nouveau")
    writer = await capped(tmp_path, gpu := MemoryDevice(), ignored=(parse_pci_address("3B:00.0"),))

    assert writer.devices.unbounded == ()
    assert gpu.enforced_watts >= 500


@pytest.mark.parametrize(("rest_watts", "count"), [(None, 1), (1000, 0)])
async def test_unsupported_accelerator_is_covered_by_rest_watts(
    tmp_path: Path, rest_watts: int | None, count: int
) -> None:
    write_device(tmp_path, "1DA3:1020", "120000", "habanalabs")
    assert len((await capped(tmp_path, MemoryDevice(), rest_watts)).devices.unbounded) == count


async def test_refused_limit_is_reported_until_a_probe_succeeds(tmp_path: Path) -> None:
    writer = await capped(tmp_path, gpu := MemoryDevice(refuses=True))
    assert "refused a lower power limit" in writer.ongoing_problems[0]
    assert not await writer.accepts_reductions(lambda *_: None, lambda: True)

    gpu.refuses = False
    assert await writer.accepts_reductions(lambda *_: None, lambda: True)
    assert writer.ongoing_problems == ()


@pytest.mark.parametrize(("found", "maximum"), [(100, 125), (253, 253), (4095, 500)])
def test_rapl_range_includes_the_firmware_limit(tmp_path: Path, found: int, maximum: int) -> None:
    (zone := tmp_path / "class/powercap/intel-rapl:0").mkdir(parents=True)
    (zone / "enabled").write_text("1")
    (zone / "constraint_0_name").write_text("long_term")
    (zone / "constraint_0_max_power_uw").write_text("125000000")
    (zone / "constraint_0_power_limit_uw").write_text(f"{found}000000")
    limits = RaplLimits(str(tmp_path))

    assert limits.limit_range(zone.name).maximum_watts == maximum
    limits.set_limit(zone.name, 110)
    assert limits.limit_range(zone.name).maximum_watts == maximum


def test_gpu_count_is_recorded_only_under_a_budget(tmp_path: Path) -> None:
    assert check_gpu_count(tmp_path, 8, False) == check_gpu_count(tmp_path, 7, True) == ""
    assert "only 6 of this node's 7" in check_gpu_count(tmp_path, 6, True)


async def test_node_that_lacks_a_gpu_is_unbounded_throughout_a_discovery(tmp_path: Path) -> None:
    writer = await capped(tmp_path, MemoryDevice())
    poll = writer.poll
    unbounded_at_poll = []

    async def note_and_poll() -> int | None:
        unbounded_at_poll.extend(writer.devices.unbounded)
        return await poll()

    writer.poll = note_and_poll
    await writer.discover(recorded_gpu_count=2)

    assert "only 1 of this node's 2" in unbounded_at_poll[0]
    await writer.discover(recorded_gpu_count=1)
    assert writer.devices.unbounded == ()


def test_cap_of_an_earlier_boot_is_not_confirmed(tmp_path: Path) -> None:
    gate = PowerGate()
    gate.open(is_governed=True)
    (tmp_path / FILE).write_text(gate_document(gate, boot_id="first"))

    assert was_capped_this_boot(tmp_path, "first")
    assert not was_capped_this_boot(tmp_path, "second")


@pytest.mark.parametrize("uncertainty", ["is_silent", "is_unread"])
def test_rack_meter_gives_no_grade_a_to_an_unconfirmed_slot(uncertainty: str) -> None:
    slot = SlotObservation(
        slot="u01", node_id=NodeId(bytes(16)), floor_watts=100, complied=NO_VERSION,
        row_age_seconds=9.0, **{uncertainty: True},
    )  # fmt: skip
    assert grade_enforcement([slot], NO_VERSION, is_rack_metered=True).grade == "B"


@pytest.mark.parametrize("text", ["3b", "10de:2330", "0000:3b:00.8", ""])
def test_bad_pci_address_is_rejected(text: str) -> None:
    with pytest.raises(BadValue, match="PCI address"):
        parse_pci_address(text)

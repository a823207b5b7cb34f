"""Cards of several vendors appear in one list, and a failed driver affects only its own cards."""

from dataclasses import replace
from pathlib import Path

import pytest

from esnode.agent.api.status.gpu import describe_gpu
from esnode.drivers.base import DriverUnavailable, GpuDriver
from esnode.drivers.composite import CompositeGpuDriver
from esnode.drivers.drm import Amd, DrmDriver
from esnode.drivers.nvml import NvmlDriver
from esnode.model.readings.gpu import GpuInventory
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.telemetry.collectors.gpu import GpuCollector
from esnode.telemetry.metrics import MetricsView
from tests.support.builders.drm_trees import write_amd
from tests.support.builders.expositions import series, served
from tests.support.fakes.nvml import StandInNvml, install
from tests.support.fakes.nvml_gpu import make_gpus


def amd(root: Path, count: int = 2) -> DrmDriver:
    for number in range(count):
        write_amd(root, number)
    return DrmDriver(Amd(sysfs=root / "sys"), sysfs=root / "sys", procfs=root / "proc")


class Broken:
    """A driver that fails while `is_off` is set."""

    name = "nvml"

    def __init__(self, driver: GpuDriver, *, is_absent: bool = False) -> None:
        self._driver = driver
        self._is_absent = is_absent
        self.is_off = True

    def __getattr__(self, name: str) -> object:
        return getattr(self._driver, name)

    def discover(self) -> GpuInventory:
        if self.is_off:
            raise DriverUnavailable("the module is not loaded", is_absent=self._is_absent)
        return self._driver.discover()


def test_nvidia_gpus_come_first_and_indexes_are_unique(tmp_path: Path) -> None:
    with install(StandInNvml(make_gpus(2))):
        inventory = CompositeGpuDriver((NvmlDriver(procfs_path=tmp_path), amd(tmp_path))).discover()

    assert [(gpu.index, gpu.vendor) for gpu in inventory.gpus] == [
        (0, "nvidia"),
        (1, "nvidia"),
        (2, "amd"),
        (3, "amd"),
    ]
    assert (inventory.driver, inventory.found_count) == ("nvml+amdgpu", 4)
    assert [part.driver_version for part in inventory.parts] == ["590.48.01", "6.12.0"]


def test_each_card_is_reported_with_its_own_drivers_version(tmp_path: Path) -> None:
    with install(StandInNvml(make_gpus(1))):
        driver = CompositeGpuDriver((NvmlDriver(procfs_path=tmp_path), amd(tmp_path, 1)))
        inventory = driver.discover()
        states = [
            GpuState(uuid=gpu.uuid, is_up=True, index=gpu.index, reading=driver.read(gpu))
            for gpu in inventory.gpus
        ]
    snapshot = Snapshot(
        taken_at_seconds=0.0, sequence=1, gpu_inventory=inventory, gpus=tuple(states)
    )

    identities = [describe_gpu(state, inventory)["identity"] for state in states]
    samples = served(MetricsView(snapshot=snapshot))

    assert [one["driver_version"] for one in identities] == ["590.48.01", "6.12.0"]  # type: ignore[index]
    none = {"library_version": "", "cuda_version": ""}
    info = series("esnode_gpu_driver_info", driver="amdgpu", driver_version="6.12.0", **none)
    assert samples[info] == 1


def test_single_vendor_inventory_equals_its_drivers(tmp_path: Path) -> None:
    driver = amd(tmp_path)
    nvidia = Broken(driver, is_absent=True)

    inventory = CompositeGpuDriver((nvidia, driver)).discover()  # type: ignore[arg-type]  # by getattr

    assert inventory == driver.discover()


def test_failed_driver_marks_its_cards_lost_and_keeps_others(
    tmp_path: Path,
) -> None:
    nvidia = Broken(amd(tmp_path / "a"))
    nvidia.is_off = False
    driver = CompositeGpuDriver((nvidia, amd(tmp_path / "b")))  # type: ignore[arg-type]  # by getattr
    collector = GpuCollector(driver)
    before = collector.discover()

    nvidia.is_off = True
    after = collector.discover()

    assert after.targets == before.targets
    assert [loss.what for loss in after.part.lost] == ["gpu:0", "gpu:1"]
    assert {loss.reason for loss in after.part.lost} == {"the module is not loaded"}
    assert [gpu.index for gpu in after.part.gpus] == [2, 3]
    assert after.part.found_count == 4


def test_never_loaded_driver_is_reported_without_lost_cards(tmp_path: Path) -> None:
    driver = amd(tmp_path)

    inventory = CompositeGpuDriver((Broken(driver), driver)).discover()  # type: ignore[arg-type]

    assert inventory.lost == ()
    assert [one.what for one in inventory.absent] == ["driver:nvml"]
    assert replace(inventory, absent=()) == driver.discover()


def test_machine_without_gpus_gives_a_reason_per_driver(tmp_path: Path) -> None:
    nowhere = DrmDriver(Amd(sysfs=tmp_path), sysfs=tmp_path)

    with pytest.raises(DriverUnavailable, match="no graphics cards") as caught:
        CompositeGpuDriver((Broken(nowhere, is_absent=True), nowhere)).discover()  # type: ignore[arg-type]

    assert caught.value.is_absent
    assert "the module is not loaded" in str(caught.value)

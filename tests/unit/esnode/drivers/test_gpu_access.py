"""Releasing and resuming all GPU drivers, and finding the processes that have GPUs open."""

import math
from collections.abc import Iterator
from pathlib import Path

import pytest

from esnode.drivers.access import GatedGpuDriver, GpuAccess
from esnode.drivers.base import DriverUnavailable, PowerLimitRefused
from esnode.drivers.device_files import DeviceHolder, find_holders
from esnode.drivers.nvml import NvmlDriver
from tests.support.fakes.nvml import StandInNvml, install
from tests.support.fakes.nvml_gpu import make_gpus


@pytest.fixture
def library() -> Iterator[StandInNvml]:
    library = StandInNvml(make_gpus(2))
    with install(library):
        yield library


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def test_release_closes_every_driver_and_refuses_calls(library: StandInNvml) -> None:
    access = GpuAccess()
    drivers = [GatedGpuDriver(NvmlDriver(), access) for _ in range(2)]
    gpu, _ = (driver.discover().gpus[0] for driver in drivers)
    assert library.open_count == 2

    access.block(math.inf)
    access.close()

    assert library.open_count == 0
    for driver in drivers:
        with pytest.raises(DriverUnavailable, match="released by an operator"):
            driver.discover()
        with pytest.raises(DriverUnavailable, match="released by an operator"):
            driver.read_power_limit(gpu)
        with pytest.raises(PowerLimitRefused, match="released by an operator"):
            driver.set_power_limit(gpu, 400)
    assert library.open_count == 0

    access.allow()
    assert drivers[0].discover().gpus[0] == gpu


def test_gpu_access_resumes_after_the_release_period(library: StandInNvml) -> None:
    clock = Clock()
    access = GpuAccess(clock=clock)
    driver = GatedGpuDriver(NvmlDriver(), access)
    access.block(60.0)

    clock.now += 59.0
    assert access.left_seconds == 1.0
    with pytest.raises(DriverUnavailable):
        driver.discover()
    clock.now += 1.0

    assert access.left_seconds is None
    assert len(driver.discover().gpus) == 2


def test_session_opened_during_release_is_closed_after_the_call(
    library: StandInNvml,
) -> None:
    access = GpuAccess()
    driver = NvmlDriver()

    with access.admitted(driver):
        access.block(60.0)
        access.close()
        driver.discover()
        assert library.open_count == 1

    assert library.open_count == 0


def test_a_configuration_without_gpus_opens_none(library: StandInNvml) -> None:
    access = GpuAccess()
    access.is_wanted = False

    with pytest.raises(DriverUnavailable, match="enable_gpu is off"):
        GatedGpuDriver(NvmlDriver(), access).discover()

    assert library.sessions == 0


def test_holders_of_device_files_are_found_by_the_process_table(tmp_path: Path) -> None:
    for pid, name, files in (
        (12, "python", ["/dev/nvidia0", "/dev/nvidiactl", "/dev/null", "/dev/nvidia0"]),
        (7, "nvidia-persiste", ["/dev/nvidia1 (deleted)"]),
        (8, "bash", ["/dev/tty"]),
        (9, "esnode", ["/dev/nvidia0"]),
    ):
        (tmp_path / str(pid) / "fd").mkdir(parents=True)
        (tmp_path / str(pid) / "comm").write_text(f"{name}\n")
        for number, file in enumerate(files):
            (tmp_path / str(pid) / "fd" / str(number)).symlink_to(file)
    (tmp_path / "13").mkdir()  # a process that exits during the scan

    holders = find_holders(9, tmp_path)

    assert holders.found == (
        DeviceHolder(pid=7, name="nvidia-persiste", files=("/dev/nvidia1",)),
        DeviceHolder(pid=12, name="python", files=("/dev/nvidia0", "/dev/nvidiactl")),
    )
    assert holders.unseen_count == 0

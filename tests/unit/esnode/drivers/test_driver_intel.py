"""Reading Intel cards from sysfs, and their utilization from processes' `fdinfo`."""

import errno
from pathlib import Path

import pytest

from esnode.drivers.base import DriverUnavailable
from esnode.drivers.drm import DrmDriver, Intel
from esnode.drivers.files import Unreadable
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from tests.support.builders.drm_trees import MIB, write_client, write_xe
from tests.support.builders.host_trees import write_tree


class Bench:
    """A driver for one Intel card, and its clock."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.now_seconds = 0.0
        vendor = Intel(procfs=root / "proc", clock=lambda: self.now_seconds)
        self.driver = DrmDriver(vendor, sysfs=root / "sys", procfs=root / "proc")

    @property
    def gpu(self) -> GpuIdentity:
        return self.driver.discover().gpus[0]

    def read(self, at: float) -> GpuReading:
        self.now_seconds = at
        return self.driver.read(self.gpu)


def reasons(reading: GpuReading) -> dict[str, str]:
    return {absence.what: absence.reason for absence in reading.absent}


def test_power_and_utilization_need_two_readings(tmp_path: Path) -> None:
    device = write_xe(tmp_path, 0)
    bench = Bench(tmp_path)
    write_client(tmp_path, 7, 0, cycles=100, total=1000)
    write_client(tmp_path, 8, 0, cycles=0, total=1000)

    first = bench.read(0.0)
    write_tree(device, {"hwmon/hwmon0/energy1_input": "1900000000\n"})
    write_client(tmp_path, 7, 0, cycles=600, total=2000)
    write_client(tmp_path, 8, 0, cycles=250, total=2000)
    second = bench.read(10.0)

    assert (first.power_watts, first.utilization_ratio) == (None, None)
    assert reasons(first)["utilization_ratio"] == "requires two readings"
    assert second.power_watts == 90.0
    assert second.utilization_ratio == 0.75
    assert second.energy_joules_total == 1900.0
    assert (second.memory_total_bytes, second.memory_used_bytes) == (16384 * MIB, 1024 * MIB)
    assert [one.name for one in second.processes or ()] == ["worker-7", "worker-8"]
    assert (second.clock_graphics_hertz, second.clock_graphics_max_hertz) == (1200e6, 2050e6)
    assert second.throttle_reasons == ()
    assert second.temperature_celsius == 55.0


def test_utilization_is_absent_without_permission_to_list_processes(tmp_path: Path) -> None:
    write_xe(tmp_path, 0)
    write_client(tmp_path, 7, 0, cycles=100, total=1000)
    bench = Bench(tmp_path)
    refusal = Unreadable(reason="no", error_number=errno.EACCES)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("esnode.drivers.drm.clients.list_folder", lambda path: _list(path, refusal))
        bench.read(0.0)
        reading = bench.read(10.0)

    assert (reading.utilization_ratio, reading.memory_used_bytes) == (None, None)
    assert reading.processes is None
    assert reasons(reading)["utilization_ratio"] == "listing GPU processes requires root"


def _list(path: str, refusal: Unreadable) -> tuple[str, ...] | Unreadable:
    return refusal if path.endswith("/fd") else ("7",)


def test_older_driver_clocks_are_read_from_the_card_directory(tmp_path: Path) -> None:
    card = "sys/class/drm/card0"
    write_tree(
        tmp_path,
        {
            f"{card}/device/uevent": "DRIVER=i915\nPCI_ID=8086:56C0\nPCI_SLOT_NAME=0000:4d:00.0\n",
            f"{card}/gt/gt0/rps_act_freq_mhz": "900\n",
            f"{card}/gt/gt0/rps_RP0_freq_mhz": "2050\n",
            f"{card}/gt/gt0/throttle_reason_pl1": "1\n",
            f"{card}/gt/gt0/throttle_reason_thermal": "0\n",
        },
    )

    reading = Bench(tmp_path).read(0.0)

    assert (reading.clock_graphics_hertz, reading.clock_graphics_max_hertz) == (900e6, 2050e6)
    assert reading.throttle_reasons == ("sw_power_cap",)
    assert reading.memory_total_bytes is None
    assert "not exposed by i915" in reasons(reading)["memory_total_bytes"]


def test_integrated_graphics_are_not_listed_as_gpus(tmp_path: Path) -> None:
    uevent = "DRIVER=i915\nPCI_ID=8086:4C8A\nPCI_SLOT_NAME=0000:00:02.0\n"
    write_tree(tmp_path, {"sys/class/drm/card0/device/uevent": uevent})

    with pytest.raises(DriverUnavailable, match="i915 or xe"):
        Bench(tmp_path).driver.discover()


def test_zero_limit_means_no_limit(tmp_path: Path) -> None:
    device = write_xe(tmp_path, 0)
    write_tree(device, {"hwmon/hwmon0/power1_max": "0\n"})
    bench = Bench(tmp_path)

    assert bench.driver.read_power_limit(bench.gpu).enforced_watts is None

"""Reading AMD cards from sysfs: units, implausible or missing values, limits and removed cards."""

import errno
import os
import struct
from dataclasses import fields
from pathlib import Path

import pytest

from esnode.drivers.base import DeviceFault, DriverUnavailable, PowerLimitRefused
from esnode.drivers.drm import Amd, DrmDriver
from esnode.drivers.drm.amd_metrics import parse_metrics
from esnode.drivers.drm.driver import ASLEEP
from esnode.drivers.files import Unreadable, explain_error, read_text
from esnode.drivers.limits import GpuLimits
from esnode.model.readings.gpu import GpuProcess, GpuReading
from tests.support.builders.drm_trees import MIB, metrics_1_3, metrics_1_5, write_amd
from tests.support.builders.host_trees import write_tree
from tests.support.harness.hardware.amd_drivers import driver_of, read


def reasons(reading: GpuReading) -> dict[str, str]:
    return {absence.what: absence.reason for absence in reading.absent}


def test_instinct_card_yields_a_complete_reading(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)

    reading = read(tmp_path)

    identity = reading.identity
    assert identity.uuid == "GPU-e0880c05003c3240"
    assert (identity.name, identity.architecture) == ("AMD Instinct MI300X OAM", "gfx942")
    assert identity.pci_device_id == "0x74a11002"
    assert (reading.utilization_ratio, reading.memory_utilization_ratio) == (0.35, 0.12)
    assert reading.memory_total_bytes == 196592 * MIB
    assert reading.memory_free_bytes == 195592 * MIB
    assert (reading.power_instant_watts, reading.power_average_watts) == (180.0, None)
    assert (reading.power_limit_min_watts, reading.power_limit_max_watts) == (200.0, 750.0)
    assert (reading.temperature_celsius, reading.memory_temperature_celsius) == (46.0, 41.0)
    assert (reading.slowdown_celsius, reading.shutdown_celsius) == (100.0, 105.0)
    assert reading.temperature_margin_celsius == 54.0
    assert reading.energy_joules_total == 1000.0
    assert (reading.clock_graphics_hertz, reading.clock_graphics_max_hertz) == (132e6, 2100e6)
    assert (reading.pcie_link_generation, reading.pcie_link_width) == (5, 16)
    assert {(one.error, one.location): one.errors_total for one in reading.ecc} == {
        ("corrected", "total"): 9,
        ("uncorrected", "total"): 1,
        ("corrected", "device_memory"): 7,
        ("uncorrected", "device_memory"): 1,
        ("corrected", "gfx"): 2,
        ("uncorrected", "gfx"): 0,
    }
    assert reading.processes == (
        GpuProcess(pid=4242, kind="compute", name="python3", memory_used_bytes=900 * MIB),
    )


def test_every_missing_value_has_a_reason(tmp_path: Path) -> None:
    card = "sys/class/drm/card0/device"
    uevent = "DRIVER=amdgpu\nPCI_ID=1002:164E\nPCI_SLOT_NAME=0000:0c:00.0\n"
    write_tree(tmp_path, {f"{card}/uevent": uevent})

    reading = read(tmp_path)

    reported = reasons(reading)
    missing = {f.name for f in fields(reading) if getattr(reading, f.name) is None}
    not_amds = {"performance_state", "is_mig_enabled", "is_persistence_enabled", "compute_mode"}
    assert missing - not_amds <= set(reported)
    assert "gpu_busy_percent does not exist" in reported["utilization_ratio"]
    assert reading.identity.uuid == "PCI-0000:0c:00.0"
    assert reading.identity.name == "AMD GPU 1002:164e"


@pytest.mark.parametrize(
    ("file", "text", "field"),
    [
        pytest.param("hwmon/hwmon0/power1_input", "0\n", "power_instant_watts", id="no-watts"),
        pytest.param(
            "hwmon/hwmon0/power1_input", f"{2**32 * 10**6}\n", "power_instant_watts", id="gigawatts"
        ),
        pytest.param("hwmon/hwmon0/temp2_input", "0\n", "temperature_celsius", id="no-heat"),
        pytest.param("hwmon/hwmon0/temp2_input", "-273150\n", "temperature_celsius", id="cold"),
        pytest.param("gpu_busy_percent", "65535\n", "utilization_ratio", id="all-ones"),
        pytest.param("mem_info_vram_used", "many\n", "memory_used_bytes", id="no-number"),
        pytest.param("gpu_metrics", b"\x00", "energy_joules_total", id="no-table"),
    ],
)
def test_implausible_sensor_value_is_absent(
    tmp_path: Path, file: str, text: str | bytes, field: str
) -> None:
    device = write_amd(tmp_path, 0)
    write_tree(device, {file: text})

    reading = read(tmp_path)

    assert getattr(reading, field) is None
    assert file.rpartition("/")[2] in reasons(reading)[field]


def test_a_card_that_sleeps_is_not_woken(tmp_path: Path) -> None:
    device = write_amd(tmp_path, 0)
    write_tree(device, {"power/runtime_status": "suspended\n"})

    reading = read(tmp_path)

    assert reading.utilization_ratio is None
    assert reasons(reading) == {"everything": ASLEEP}


def test_a_card_that_sleeps_has_not_lost_the_range_of_its_limit(tmp_path: Path) -> None:
    device = write_amd(tmp_path, 0)
    limits = GpuLimits(driver_of(tmp_path))
    (gpu,) = limits.discover().devices
    write_tree(device, {"power/runtime_status": "suspended\n"})

    with pytest.raises(DeviceFault, match="the card is suspended"):
        limits.limit_range(gpu)


def test_integrated_graphics_are_not_listed_as_gpus(tmp_path: Path) -> None:
    device = write_amd(tmp_path, 0)
    write_amd(tmp_path, 1)
    write_tree(device, {"mem_info_vram_total": f"{512 * MIB}\n"})

    inventory = driver_of(tmp_path).discover()

    assert [gpu.pci_bus_id for gpu in inventory.gpus] == ["0000:11:00.0"]
    assert inventory.found_count == 1


def test_a_card_without_an_id_is_known_by_its_slot(tmp_path: Path) -> None:
    write_amd(tmp_path, 0, unique_id="0000000000000000")

    assert read(tmp_path).identity.uuid == "PCI-0000:10:00.0"


def test_unbound_card_is_reported_lost_and_keeps_its_index(tmp_path: Path) -> None:
    for number in range(3):
        write_amd(tmp_path, number)
    driver = driver_of(tmp_path)
    first, second, third = driver.discover().gpus
    card = tmp_path / "sys/class/drm/card1"
    card.rename(tmp_path / "away")

    without = driver.discover()
    with pytest.raises(DeviceFault, match="unbound, reset or off the bus") as caught:
        driver.read(second)
    (tmp_path / "away").rename(card)
    again = driver.discover()

    assert caught.value.is_lost
    assert (without.gpus, without.found_count) == ((first, third), 3)
    assert [loss.what for loss in without.lost] == ["gpu:1"]
    assert again.gpus == (first, second, third)


def test_deliberately_removed_card_is_not_reported_lost(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)
    driver = driver_of(tmp_path)
    driver.discover()
    (tmp_path / "sys/class/drm/card0").rename(tmp_path / "away")

    driver.release()

    with pytest.raises(DriverUnavailable, match="has the kernel driver amdgpu"):
        driver.discover()


def test_a_machine_without_cards_is_no_fault(tmp_path: Path) -> None:
    with pytest.raises(DriverUnavailable) as caught:
        driver_of(tmp_path).discover()

    assert caught.value.is_absent


def test_limit_write_without_permission_is_refused_with_advice(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)

    def write(path: str, text: str) -> Unreadable:
        return explain_error(path, PermissionError(errno.EACCES, os.strerror(errno.EACCES)))

    driver = driver_of(tmp_path, write=write)

    with pytest.raises(PowerLimitRefused, match="power1_cap permission denied: needs root"):
        driver.set_power_limit(driver.discover().gpus[0], 400)


def test_limit_that_does_not_read_back_is_refused(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)
    driver = driver_of(tmp_path, write=lambda path, text: None)

    with pytest.raises(PowerLimitRefused, match="wrote 400 W but read back 750 W"):
        driver.set_power_limit(driver.discover().gpus[0], 400)


def test_maximum_that_was_rounded_up_is_written_exactly(tmp_path: Path) -> None:
    device = write_amd(tmp_path, 0)
    write_tree(device, {"hwmon/hwmon0/power1_cap_max": "287500000\n"})
    limits = GpuLimits(driver_of(tmp_path))
    (gpu,) = limits.discover().devices

    limits.set_limit(gpu, 288)

    assert (device / "hwmon/hwmon0/power1_cap").read_text() == "287500000\n"
    with pytest.raises(PowerLimitRefused):
        limits.set_limit(gpu, 289)


def test_ecc_counters_are_read_infrequently(tmp_path: Path) -> None:
    write_amd(tmp_path, 0)
    asked: list[str] = []
    now = [0.0]

    def counting(path: str) -> str | Unreadable:
        asked.append(path)
        return read_text(path)

    vendor = Amd(sysfs=tmp_path / "sys", read=counting, clock=lambda: now[0])
    driver = DrmDriver(vendor, sysfs=tmp_path / "sys")
    gpu = driver.discover().gpus[0]
    for now[0] in (0.0, 1.0, 9.0, 11.0):
        driver.read(gpu)

    assert sum(path.endswith("umc_err_count") for path in asked) == 2


def test_the_binary_table_is_read_by_its_version() -> None:
    energy, reasons = parse_metrics(metrics_1_5(2.5)), parse_metrics(metrics_1_3(1 << 36 | 1))

    assert energy is not None
    assert (energy.energy_joules_total, energy.throttle_reasons) == (2.5, None)
    assert reasons is not None
    assert reasons.energy_joules_total is None
    assert reasons.throttle_reasons == ("sw_power_cap", "sw_thermal_slowdown")


@pytest.mark.parametrize(
    "table",
    [
        pytest.param(b"", id="empty"),
        pytest.param(b"\x00\x02\x01\x05", id="cut-off"),
        pytest.param(b"\x00\x00\x01\x05", id="no-size"),
    ],
)
def test_invalid_metrics_table_parses_to_none(table: bytes) -> None:
    assert parse_metrics(table) is None


def test_unknown_table_version_yields_only_its_version() -> None:
    metrics = parse_metrics(b"\x40\x00\x09\x09".ljust(64, b"\x01"))

    assert metrics is not None
    assert (metrics.version, metrics.energy_joules_total) == ("9.9", None)


@pytest.mark.parametrize("file", ["power1_cap", "power1_cap_max"])
def test_card_in_reset_is_not_reported_as_unlimitable(tmp_path: Path, file: str) -> None:
    write_amd(tmp_path, 0)

    def refuse(path: str) -> str | Unreadable:
        if path.endswith(file):
            return explain_error(path, OSError(errno.EPERM, ""))  # as amdgpu does
        return read_text(path)

    vendor = Amd(sysfs=tmp_path / "sys", procfs=tmp_path / "proc", read=refuse)
    driver = DrmDriver(vendor, sysfs=tmp_path / "sys", procfs=tmp_path / "proc")

    why = driver.read(driver.discover().gpus[0]).why_no_limit

    assert why is not None
    assert why.is_passing


def test_a_current_limit_is_power_capping_and_not_a_power_brake():
    table = struct.pack("<HBB108xQ", 120, 1, 3, 1 << 16 | 1 << 36)

    assert parse_metrics(table, {"junction": 35}).throttle_reasons == ("sw_power_cap",)

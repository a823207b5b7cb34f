"""Memory errors, drives, PCIe errors, fans and temperatures, from recorded and from small trees."""

from pathlib import Path

import pytest

from esnode.model.readings.hardware import HardwareReading, MemoryErrorsReading, PcieErrorsReading
from esnode.telemetry.collectors.hardware import HardwareCollector
from tests.support.builders.host_trees import FOLDER, root_of, write_chip, write_tree

EDAC = "sys/devices/system/edac/mc"
PCI = "sys/bus/pci/devices"


def read(tree: Path) -> HardwareReading:
    return HardwareCollector(root_of(tree)).read()


def errors(place: str, corrected: int | None, uncorrected: int | None) -> MemoryErrorsReading:
    return MemoryErrorsReading(
        controller="0",
        place=place,
        corrected_errors_total=corrected,
        uncorrected_errors_total=uncorrected,
    )


def test_memory_errors_match_the_recorded_host(linux_host_tree: Path) -> None:
    assert read(linux_host_tree).memory_errors == (
        errors("", 1, 5),
        errors("unknown", 2, 6),
        errors("csrow0", 3, 4),
        errors("csrow1", 0, 4),
        errors("csrow2", 0, 5),
    )


def test_a_memory_module_is_named_as_its_slot_is(tmp_path: Path) -> None:
    files = {
        f"{EDAC}/mc0/ce_count": "7\n",
        f"{EDAC}/mc0/dimm4/dimm_ce_count": "7\n",
        f"{EDAC}/mc0/dimm4/dimm_ue_count": "0\n",
        f"{EDAC}/mc0/dimm4/dimm_label": "CPU_SrcID#0_MC#1_Chan#0_DIMM#0\n",
    }

    controller, module = read(write_tree(tmp_path, files)).memory_errors

    assert controller == errors("", 7, None)
    assert (module.place, module.label) == ("dimm4", "CPU_SrcID#0_MC#1_Chan#0_DIMM#0")
    assert (module.corrected_errors_total, module.uncorrected_errors_total) == (7, 0)


def test_drives_and_pcie_errors_match_the_recorded_host(linux_host_tree: Path) -> None:
    reading = read(linux_host_tree)

    assert [(d.device, d.state, d.firmware) for d in reading.drives] == [
        ("nvme0", "live", "1B2QEXP7")
    ]
    assert [(d.device, d.kind) for d in reading.pcie] == [
        ("0000:01:00.0", "storage"), ("0000:45:00.0", "network"),
    ]  # fmt: skip
    assert "drive_wear" in {absence.what for absence in reading.absent}


def test_pcie_errors_list_bridges_with_errors_but_never_gpus(tmp_path: Path) -> None:
    files = {}
    for device, kind, count in (
        ("0000:00:01.0", "0x060400", 0), ("0000:00:02.0", "0x060400", 3),
        ("0000:3b:00.0", "0x030200", 3), ("0000:5e:00.0", "0x020000", 0),
    ):  # fmt: skip
        files[f"{PCI}/{device}/class"] = kind
        files[f"{PCI}/{device}/aer_dev_correctable"] = f"RxErr 0\nTOTAL_ERR_COR {count}\n"

    found = read(write_tree(tmp_path, files)).pcie

    assert found == (
        PcieErrorsReading(device="0000:00:02.0", kind="bridge", corrected_errors_total=3),
        PcieErrorsReading(device="0000:5e:00.0", kind="network", corrected_errors_total=0),
    )


def test_two_equal_chips_have_names_of_their_own(linux_host_tree: Path) -> None:
    reading = read(linux_host_tree)

    names = [chip for chip, _ in reading.chips]
    assert len(set(names)) == len(names) == 11
    sensors = [(t.chip, t.sensor) for t in reading.temperatures]
    assert len(set(sensors)) == len(sensors)
    assert ("platform_coretemp_0", "temp1") in sensors
    assert ("platform_coretemp_1", "temp1") in sensors


def test_stopped_fan_reads_zero_and_broken_sensor_is_absent(tmp_path: Path) -> None:
    attributes: dict[str, str | bytes | None] = {
        "name": "nct6779\n",
        "fan1_input": "0\n",
        "fan2_input": "1098\n",
        "fan2_label": "Rear\n",
        "fan3_input": "65535\n",
        "fan3_fault": "1\n",
        "fan4_input": FOLDER,
    }
    write_chip(tmp_path / "sys", "hwmon0", "platform/nct.1", attributes)

    reading = read(tmp_path)

    assert [(f.sensor, f.label, f.fan_speed_rpm) for f in reading.fans] == [
        ("fan1", "", 0), ("fan2", "Rear", 1098),
    ]  # fmt: skip
    assert "hwmon:platform_nct_1:fan4" in {absence.what for absence in reading.absent}


def test_host_without_hardware_sensors_gives_advice(tmp_path: Path) -> None:
    reading = read(write_tree(tmp_path, {"sys/class/net/lo/mtu": "1\n"}))

    reasons = {absence.what: absence.reason for absence in reading.absent}
    assert set(reasons) == {"memory_errors", "drives", "pcie_errors", "sensors", "taint"}
    assert "load the EDAC driver" in reasons["memory_errors"]
    assert (reading.memory_errors, reading.drives, reading.fans) == ((), (), ())


@pytest.mark.parametrize("content", ["", "many\n", "-1\n", "9" * 40, FOLDER])
def test_a_damaged_counter_is_absent_and_not_zero(tmp_path: Path, content: str | None) -> None:
    files = {f"{EDAC}/mc0/ce_count": content, f"{EDAC}/mc0/ue_count": "2\n"}

    assert read(write_tree(tmp_path, files)).memory_errors == (errors("", None, 2),)

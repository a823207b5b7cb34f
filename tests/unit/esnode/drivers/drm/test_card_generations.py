"""Power limits work on each generation of AMD's and Intel's cards, with the sysfs files that real
ones have.

The figures of the A380, the B580, the Radeons and the APU are from the sysfs snapshots that the
project LACT has collected. Those of the B60 are from nvtop's issue 493.
"""

import pytest

from esnode.drivers.base import DriverUnavailable
from esnode.drivers.drm import Amd, DrmDriver, Intel
from esnode.drivers.limits.gpu import GpuLimits
from esnode.model.readings.host import Absence
from tests.support.builders.host_trees import write_tree

DEVICE = "sys/class/drm/card1/device"


def radeon(cap, lowest, default, highest):
    names = ("power1_cap", "power1_cap_min", "power1_cap_default", "power1_cap_max")
    return "amdgpu", dict(zip(names, (cap, lowest, default, highest), strict=True))


B580 = "xe", {"power1_cap": 190, "power1_crit": 380}
CARDS = {
    "A380, i915": (("i915", {"power1_max": 55, "power1_rated_max": 0}), "power1_max", 28, 55),
    "A380, xe": (("xe", {"power2_max": 55}), "power2_max", 28, 55),
    "B580": (B580, "power1_cap", 95, 190),
    "B60": (("xe", {"power1_cap": 200, "power1_crit": 400}), "power1_cap", 100, 200),
    "RX 580": (radeon(155, 0, 155, 201), "power1_cap", 101, 201),
    "RX 5700 XT": (radeon(220, 110, 220, 330), "power1_cap", 110, 330),
    "RX 6600": (radeon(120, 94, 100, 120), "power1_cap", 94, 120),
    "RX 7800 XT": (radeon(236, 212, 236, 280), "power1_cap", 212, 280),
    "RX 9070": (radeon(200, 0, 220, 245), "power1_cap", 123, 245),
    # The kernel documents these, but no recording has them.
    "package burst": (("xe", {"power2_cap": 150}), "power2_cap", 75, 150),
    "both limits": (("xe", {"power1_max": 150, "power1_cap": 190}), "power1_max", 75, 150),
    "sustained off": (("xe", {"power1_max": 0, "power1_cap": 190}), "power1_cap", 95, 190),
}


def write_card(root, driver, watts, pci_id="8086:E20B"):
    files = {f"hwmon/hwmon3/{name}": f"{value * 10**6}\n" for name, value in watts.items()}
    files["hwmon/hwmon3/name"] = f"{driver}\n"
    files["uevent"] = f"DRIVER={driver}\nPCI_ID={pci_id}\nPCI_SLOT_NAME=0000:03:00.0\n"
    write_tree(root / DEVICE, files)


def open_card(root, driver):
    paths = {"sysfs": root / "sys", "procfs": root / "proc"}
    vendor = Amd(**paths) if driver == "amdgpu" else Intel(procfs=root / "proc", memory=root)
    limits = GpuLimits(DrmDriver(vendor, **paths))
    (device,) = limits.discover().devices
    return limits, device


@pytest.mark.parametrize(("card", "file", "lowest", "highest"), CARDS.values(), ids=CARDS)
def test_card_is_capped_and_keeps_its_range_across_a_restart(tmp_path, card, file, lowest, highest):
    driver, watts = card
    write_card(tmp_path, driver, watts)
    limits, device = open_card(tmp_path, driver)
    found = limits.limit_range(device)
    assert (found.minimum_watts, found.maximum_watts) == (lowest, highest)
    assert limits.enforced(device).enforced_watts == watts[file]

    limits.set_limit(device, lowest)

    hwmon = tmp_path / DEVICE / "hwmon/hwmon3"
    written = {name: int((hwmon / name).read_text()) / 1e6 for name in watts}
    assert written == watts | {file: lowest}
    limits, device = open_card(tmp_path, driver)
    assert limits.limit_range(device) == found
    limits.set_limit(device, highest)


def test_replacement_of_another_model_has_its_own_highest_limit(tmp_path):
    write_card(tmp_path, *B580)
    limits, device = open_card(tmp_path, "xe")
    limits.limit_range(device)
    write_card(tmp_path, "xe", {"power1_cap": 70}, pci_id="8086:E212")

    limits, device = open_card(tmp_path, "xe")

    assert limits.limit_range(device).maximum_watts == 70


def test_card_without_a_limit_names_the_files(tmp_path):
    """For a card without a power limit, the reason names the sysfs files that were tried.

    Under some kernels, a B580 has only the critical threshold, which is no limit.
    """
    write_card(tmp_path, "xe", {"power1_crit": 380})
    limits, device = open_card(tmp_path, "xe")

    absence = limits.limit_range(device)

    assert isinstance(absence, Absence)
    assert "power1_max, power2_max, power1_cap, power2_cap" in absence.reason


def test_apu_with_the_memory_of_a_small_card_is_integrated(tmp_path):
    write_card(tmp_path, "amdgpu", {"power1_input": 3}, pci_id="1002:15BF")
    write_tree(tmp_path / DEVICE, {"mem_info_vram_total": f"{4 << 30}\n"})
    driver = DrmDriver(Amd(sysfs=tmp_path / "sys"), sysfs=tmp_path / "sys")
    assert driver.discover().gpus
    driver.release()

    write_tree(tmp_path / DEVICE, {"hwmon/hwmon3/in1_label": "vddnb\n"})

    with pytest.raises(DriverUnavailable, match="integrated"):
        driver.discover()

"""An accelerator that none of esnode's drivers supports is reported, with the reason.

Also tests Intel cards that have an energy counter only for their chip, and not for the whole card.
"""

import pytest

from esnode.drivers.drm import DrmDriver, Intel
from esnode.telemetry.collectors.base import CollectUnavailable
from esnode.telemetry.collectors.gpu import GpuCollector
from tests.support.builders.drm_trees import write_amd, write_xe
from tests.support.builders.host_trees import write_tree
from tests.support.harness.hardware.amd_drivers import driver_of


def plug(root, address, driver, kind, pci_id):
    bound = f"DRIVER={driver}\n" if driver else ""
    event = f"{bound}PCI_CLASS={kind}\nPCI_ID={pci_id}\nPCI_SLOT_NAME={address}\n"
    write_tree(root, {f"sys/bus/pci/devices/{address}/uevent": event})


@pytest.mark.parametrize(
    ("device", "reason"),
    [
        (("habanalabs", "120000", "1DA3:1020"), "habanalabs, which esnode does not support"),
        (("nouveau", "30000", "10DE:2684"), "nouveau, which esnode does not support"),
        (("vfio-pci", "30200", "10DE:2330"), "passthrough"),
        (("nvidia", "30200", "10DE:2330"), "NVML does not list it"),
        (("", "38000", "1002:740C"), "no kernel driver"),
    ],
)
def test_an_unlisted_accelerator_is_reported_with_its_reason(tmp_path, device, reason):
    plug(tmp_path, "0000:5d:00.0", *device)
    plug(tmp_path, "0000:03:00.0", "ast", "30000", "1A03:2000")
    collector = GpuCollector(driver_of(tmp_path), sysfs=tmp_path / "sys")
    with pytest.raises(CollectUnavailable, match=reason):
        collector.discover()

    write_amd(tmp_path, 0)
    (absence,) = collector.discover().part.absent
    assert absence.what == "device:0000:5d:00.0"
    assert reason in absence.reason


def test_xe_falls_back_to_the_package_energy(tmp_path):
    counter = write_xe(tmp_path, 0) / "hwmon/hwmon0/energy1_input"
    counter.rename(counter.with_name("energy2_input"))
    driver = DrmDriver(Intel(procfs=tmp_path / "proc"), sysfs=tmp_path / "sys")

    assert driver.read(driver.discover().gpus[0]).energy_joules_total == 1000

"""Finds GPUs and accelerators on the PCI bus that no GPU back end lists, and explains why.

An `Absence` names something that is missing from a reading, with the reason. A device's *uevent* is
the sysfs file that lists its PCI address, class, ID and driver.
"""

import os
from collections.abc import Iterable
from pathlib import Path

from esnode.drivers.files import Unreadable, list_folder, parse_count, read_number, read_text
from esnode.model.readings.gpu import GpuIdentity
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import UNLISTED, UNSUPPORTED

# The sysfs directories to scan, each with the path from an entry to its PCI device.
_PLACES = {"bus/pci/devices": "", "class/drm": "device", "class/accel": "device"}
_COMPUTE_CLASSES = ("0302", "0380", "1200")
"""3D controllers, other display controllers and processing accelerators."""
_VGA_CLASS = "0300"
_VENDORS = {"10de": "NVIDIA", "1002": "AMD", "8086": "Intel", "1da3": "Intel Gaudi"}
"""VGA devices of other vendors are usually the BMC's console."""
# Why a device is not listed, by the kernel driver that it is bound to.
_REASONS = {
    "": "has no kernel driver: install or load the driver, and check `esnode events`",
    "vfio-pci": "is bound to vfio-pci for passthrough: run esnode in the virtual machine",
    "nvidia": "is bound to nvidia, but NVML does not list it: check `esnode events`",
    "amdgpu": "is integrated graphics, is resetting, or is excluded by enable_gpu_amd",
    "i915": "is integrated graphics, or i915 has not initialized it",
    "xe": "is integrated graphics, or xe has not initialized it",
}
_INTEL_INTEGRATED = ("0000:00:02.0", "0000:00:0b.0")
"""The graphics and the NPU of an Intel processor, which its package limit covers."""


class AcceleratorScanner:
    """Scans sysfs. Devices of other kinds, of which a server has hundreds, are read only once."""

    def __init__(self, sysfs: Path) -> None:
        self._sysfs = sysfs
        self._others: set[str] = set()

    def unlisted(self, gpus: Iterable[GpuIdentity]) -> tuple[Absence, ...]:
        """Return an absence for each accelerator that is not among `gpus`."""
        return tuple(
            Absence(what=f"device:{address}", reason=_reason(address, event))
            for address, (_, event) in self._scan(gpus)
        )

    def unbounded(self, gpus: Iterable[GpuIdentity]) -> tuple[Absence, ...]:
        """Like `unlisted`, but without devices whose draw belongs to another device."""
        absences = []
        for address, (folder, event) in self._scan(gpus):
            if _has_own_draw(address, folder, event):
                is_nvidia = event.get("pci_id", "").startswith("10de")
                is_supported = is_nvidia or event.get("driver", "") in _REASONS
                what = f"{UNLISTED if is_supported else UNSUPPORTED}{address}"
                absences.append(Absence(what=what, reason=_reason(address, event)))
        return tuple(absences)

    def kernel_drivers(self) -> dict[str, str] | None:
        """Return each accelerator's driver, or "", by address; None if the bus cannot be read."""
        if isinstance(list_folder(f"{self._sysfs}/bus/pci/devices"), Unreadable):
            return None
        return {address: event.get("driver", "") for address, (_, event) in self._scan(())}

    def _scan(self, gpus: Iterable[GpuIdentity]) -> list[tuple[str, tuple[str, dict[str, str]]]]:
        """Return the sysfs directory and uevent of each unlisted accelerator, by address."""
        listed = [(gpu.pci_bus_id or "").lower() for gpu in gpus]
        by_address: dict[str, tuple[str, dict[str, str]]] = {}
        for place, suffix in _PLACES.items():
            names = list_folder(f"{self._sysfs}/{place}")
            for name in () if isinstance(names, Unreadable) else names:
                folder = f"{self._sysfs}/{place}/{name}/{suffix}"
                if folder not in self._others:
                    by_address |= self._describe(folder)
        return [
            (address, by_address[address])
            for address in sorted(by_address)
            if not any(name.endswith(address) for name in listed)
        ]

    def _describe(self, folder: str) -> dict[str, tuple[str, dict[str, str]]]:
        """Return ``{address: (folder, uevent)}`` for an accelerator, and nothing for
        other devices.
        """
        text = read_text(f"{folder}/uevent")
        if isinstance(text, Unreadable):
            return {}
        event = dict(line.partition("=")[::2] for line in text.lower().splitlines())
        address = event.get("pci_slot_name")
        pci_id = event.get("pci_id", "")
        # The kernel omits leading zeros. Of the six hex digits, four are the class and subclass.
        kind = event.get("pci_class", f"{_VGA_CLASS}00").zfill(6)[:4]
        vendor = _VENDORS.get(pci_id[:4])
        if not address or not (kind in _COMPUTE_CLASSES or (kind == _VGA_CLASS and vendor)):
            self._others.add(folder)
            return {}
        return {address: (folder, event)}


def _reason(address: str, event: dict[str, str]) -> str:
    driver = event.get("driver", "")
    pci_id = event.get("pci_id", "")
    reason = _REASONS.get(driver, f"uses the driver {driver}, which esnode does not support")
    return f"{_VENDORS.get(pci_id[:4], 'PCI')} device {pci_id} at {address} {reason}"


def _has_own_draw(address: str, folder: str, event: dict[str, str]) -> bool:
    """False for integrated graphics, SR-IOV virtual functions and management consoles."""
    from esnode.drivers.drm.amd import SMALLEST_BYTES

    vendor = _VENDORS.get(event.get("pci_id", "")[:4])
    if vendor == "Intel" and address in _INTEL_INTEGRATED:
        return False
    if vendor is None and event.get("pci_class", "").zfill(6).startswith("0380"):
        return False
    memory = read_number(f"{folder}/mem_info_vram_total", parse_count, read_text)
    is_integrated = not isinstance(memory, Unreadable) and memory < SMALLEST_BYTES
    return not is_integrated and not os.path.lexists(f"{folder}/physfn")

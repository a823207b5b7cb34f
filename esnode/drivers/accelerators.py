"""Finds GPUs and accelerators on the PCI bus that no GPU back end lists, and explains why."""

from collections.abc import Iterable
from pathlib import Path

from esnode.drivers.files import Unreadable, list_folder, read_text
from esnode.readings.gpu import GpuIdentity
from esnode.readings.host import Absence

_PLACES = {"bus/pci/devices": "", "class/drm": "device", "class/accel": "device"}
_COMPUTE_CLASSES = ("0302", "0380", "1200")
"""3D controllers, other display controllers and processing accelerators."""
_VGA_CLASS = "0300"
_VENDORS = {"10de": "NVIDIA", "1002": "AMD", "8086": "Intel", "1da3": "Intel Gaudi"}
"""VGA devices of other vendors are usually the BMC's console."""
_REASONS = {
    "": "has no kernel driver: install or load the driver, and check `esnode events`",
    "vfio-pci": "is bound to vfio-pci for passthrough: run esnode in the virtual machine",
    "nvidia": "is bound to nvidia, but NVML does not list it: check `esnode events`",
    "amdgpu": "is integrated graphics, is resetting, or is excluded by enable_gpu_amd",
    "i915": "is integrated graphics, or i915 has not initialized it",
    "xe": "is integrated graphics, or xe has not initialized it",
}


class AcceleratorScanner:
    """Scans sysfs. Devices of other kinds, of which a server has hundreds, are read only once."""

    def __init__(self, sysfs: Path) -> None:
        self._sysfs = sysfs
        self._others: set[str] = set()

    def unlisted(self, gpus: Iterable[GpuIdentity]) -> tuple[Absence, ...]:
        """Return an absence for each accelerator that is not among `gpus`."""
        listed = [gpu.pci_bus_id or "" for gpu in gpus]
        found: dict[str, str] = {}
        for place, suffix in _PLACES.items():
            names = list_folder(f"{self._sysfs}/{place}")
            for name in () if isinstance(names, Unreadable) else names:
                folder = f"{self._sysfs}/{place}/{name}/{suffix}"
                if folder not in self._others:
                    found |= self._describe(folder)
        return tuple(
            Absence(what=f"device:{address}", reason=reason)
            for address, reason in sorted(found.items())
            if not any(name.endswith(address) for name in listed)
        )

    def _describe(self, folder: str) -> dict[str, str]:
        text = read_text(f"{folder}/uevent")
        if isinstance(text, Unreadable):
            return {}
        event = dict(line.partition("=")[::2] for line in text.lower().splitlines())
        address, pci_id = event.get("pci_slot_name"), event.get("pci_id", "")
        kind = event.get("pci_class", f"{_VGA_CLASS}00").zfill(6)[:4]
        vendor = _VENDORS.get(pci_id[:4])
        if not address or not (kind in _COMPUTE_CLASSES or (kind == _VGA_CLASS and vendor)):
            self._others.add(folder)
            return {}
        driver = event.get("driver", "")
        reason = _REASONS.get(driver, f"uses the driver {driver}, which esnode does not support")
        return {address: f"{vendor or 'PCI'} device {pci_id} at {address} {reason}"}

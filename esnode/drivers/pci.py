"""Reads PCIe AER counters and link state from sysfs; NVML lacks them for most GPUs.

Source: kernel documentation, ABI/testing/sysfs-bus-pci-devices-aer_stats and sysfs-bus-pci.

AER (Advanced Error Reporting) is the PCIe feature that counts link errors.
"""

from pathlib import Path

from esnode.model.readings.gpu import sysfs_address
from esnode.model.readings.gpu_detail import PcieErrors

_SEVERITIES = ("correctable", "nonfatal", "fatal")

_GENERATIONS = {"2.5": 1, "5.0": 2, "8.0": 3, "16.0": 4, "32.0": 5, "64.0": 6}
"""PCIe generation by link speed in GT/s."""


def device_folder(sysfs: Path, pci_bus_id: str) -> Path:
    """Return the device's sysfs directory."""
    return sysfs / "bus/pci/devices" / sysfs_address(pci_bus_id)


def read_errors(folder: Path) -> tuple[PcieErrors, ...]:
    """The errors since boot, by severity; ``()`` where the kernel counts none."""
    errors = []
    for severity in _SEVERITIES:
        try:
            text = (folder / f"aer_dev_{severity}").read_text(encoding="ascii")
            counts = {
                name: int(count) for name, count in (line.split() for line in text.splitlines())
            }
        except OSError, ValueError:
            continue
        total = [counts.pop(name) for name in list(counts) if name.startswith("TOTAL_ERR")]
        errors.append(
            PcieErrors(
                severity=severity,
                errors_total=total[0] if total else sum(counts.values()),
                kinds=tuple((name, count) for name, count in counts.items() if count),
            )
        )
    return tuple(errors)


def read_link(folder: Path, which: str) -> tuple[int | None, int | None]:
    """Return the ``current`` or ``max`` (generation, lanes), with None if unknown."""
    speed = _read_word(folder / f"{which}_link_speed")
    width = _read_word(folder / f"{which}_link_width")
    lanes = int(width) if width.isdecimal() else 0
    return _GENERATIONS.get(speed), lanes or None


def _read_word(path: Path) -> str:
    """The first word, as in ``16.0 GT/s PCIe``."""
    try:
        return (path.read_text(encoding="ascii").split() or [""])[0]
    except OSError, ValueError:
        return ""

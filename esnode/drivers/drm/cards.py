"""Enumerates DRM cards on the PCI bus.

Partitions of an AMD Instinct appear as non-PCI cards and are skipped. Source: kernel documentation,
ABI/testing/sysfs-bus-pci; drivers/pci/pci-driver.c (uevent).

DRM (Direct Rendering Manager) is the kernel's GPU subsystem. It lists cards in /sys/class/drm.
"""

import re
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.drivers.files import ReadFile, Unreadable, list_folder, parse_whole, read_number

_CARD = re.compile(r"card\d+")


@dataclass(frozen=True, slots=True, kw_only=True)
class Card:
    """A DRM card and its sysfs paths."""

    address: str
    """PCI address in kernel format: ``0000:c1:00.0``."""
    driver: str
    """``amdgpu``, ``i915``, ``xe`` ..."""
    pci_id: str
    """Vendor and device, e.g. ``1002:74A1``."""
    subsystem_id: str
    device: str
    """The PCI device directory."""
    card: str
    """The DRM card directory, where i915 exposes its clocks."""

    @property
    def uuid(self) -> str:
        """Fallback ID for a card without a UUID. Identifies the slot, not the board."""
        return f"PCI-{self.address}"


def list_cards(sysfs: Path, read: ReadFile) -> tuple[Card, ...] | Unreadable:
    """List cards that are bound to a driver, sorted by PCI address."""
    base = f"{sysfs}/class/drm"
    names = list_folder(base)
    if isinstance(names, Unreadable):
        return names
    cards = []
    for name in filter(_CARD.fullmatch, names):
        text = read(f"{base}/{name}/device/uevent")
        if isinstance(text, Unreadable):
            continue  # being removed, or not a device
        uevent = dict(line.partition("=")[::2] for line in text.splitlines())
        if "PCI_SLOT_NAME" in uevent and "DRIVER" in uevent:
            cards.append(
                Card(
                    address=uevent["PCI_SLOT_NAME"].lower(),
                    driver=uevent["DRIVER"],
                    pci_id=uevent.get("PCI_ID", ""),
                    subsystem_id=uevent.get("PCI_SUBSYS_ID", ""),
                    device=f"{base}/{name}/device",
                    card=f"{base}/{name}",
                )
            )
    return tuple(sorted(cards, key=lambda card: card.address))


def joined_id(pci_id: str) -> str | None:
    """Device and vendor in one number, as NVML writes them: ``0x74a11002``."""
    vendor, _, device = pci_id.lower().partition(":")
    return f"0x{device}{vendor}" if vendor and device else None


def numa_node(card: Card, read: ReadFile) -> int | None:
    """Return the card's NUMA node, or None if unknown (the kernel reports -1)."""
    node = read_number(f"{card.device}/numa_node", parse_whole, read)
    return None if isinstance(node, Unreadable) or node < 0 else node


def is_asleep(card: Card, read: ReadFile) -> bool:
    """Whether the card is runtime-suspended. Reading most sensors would wake it."""
    status = read(f"{card.device}/power/runtime_status")
    return not isinstance(status, Unreadable) and status.strip() == "suspended"

"""The highest power limit seen on each card that reports no maximum."""

import contextlib
import os
from pathlib import Path

from cluster.base.files import atomic_write
from esnode.drivers.drm.cards import Card


class HighestLimits:
    """Remembers limits in a directory, because a cap hides them from a restarted process.

    Safe to call from one thread per card. Without a directory, it remembers until the process ends.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._watts: dict[str, float] = {}

    def update(self, card: Card, limit_path: str, watts: float | None) -> float | None:
        """Record a limit that was read from a file, and return the highest one so far."""
        # The IDs keep a replacement of another model from inheriting the slot's limit.
        parts = (card.address, card.pci_id, card.subsystem_id, os.path.basename(limit_path))
        name = "-".join(("highest", *parts)).replace("/", "_")
        if name not in self._watts:
            self._watts[name] = self._stored_watts(name)
        if watts and watts > self._watts[name]:
            self._watts[name] = watts
            if self._folder is not None:
                with contextlib.suppress(OSError):
                    atomic_write(self._folder / name, f"{round(watts * 1e6)}\n".encode())
        return self._watts[name] or None

    def _stored_watts(self, name: str) -> float:
        if self._folder is not None:
            with contextlib.suppress(OSError, ValueError, OverflowError):
                return max(0, int((self._folder / name).read_bytes())) / 1e6
        return 0.0

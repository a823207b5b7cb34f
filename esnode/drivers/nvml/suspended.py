"""Answers for a GPU that runtime power management has suspended, because any query wakes it."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from esnode.drivers.files import read_text
from esnode.drivers.pci import device_folder
from esnode.model.readings.gpu import EVERYTHING, GpuIdentity, GpuReading
from esnode.model.readings.host import Absence

SUSPENDED = Absence(
    what=EVERYTHING, reason="the GPU is suspended and reading it would wake it", is_passing=True
)
_KEPT_FIELDS = (
    "memory_total_bytes", "power_limit_default_watts", "power_limit_min_watts",
    "power_limit_max_watts", "is_limit_read_only", "are_memory_owners_hidden",
    "is_persistence_enabled", "compute_mode",
)  # fmt: skip
"""What cannot change while the GPU is suspended, and a job or a budget needs to know."""


class SuspendedGpus:
    """Keeps the last answer of each kind from each GPU."""

    def __init__(self, sysfs: Path) -> None:
        self._sysfs = sysfs
        self._answers: dict[tuple[str, str], Any] = {}
        """The last result, by (GPU UUID, kind of read)."""

    def is_suspended(self, gpu: GpuIdentity) -> bool:
        """Whether the kernel has powered the GPU down."""
        if gpu.pci_bus_id is None:
            return False
        folder = device_folder(self._sysfs, gpu.pci_bus_id)
        return read_text(f"{folder}/power/runtime_status") == "suspended\n"

    def ask[T](
        self, gpu: GpuIdentity, kind: str, read: Callable[[], T], reduce: Callable[[T], T]
    ) -> T:
        """Return `read()`, or for a suspended GPU what `reduce` keeps of its last answer."""
        last = self._answers.get((gpu.uuid, kind))
        if last is not None and self.is_suspended(gpu):
            return reduce(last)
        answer = self._answers[gpu.uuid, kind] = read()
        return answer

    def forget(self) -> None:
        """Drop the answers, which a write or a new session outdates."""
        self._answers = {}


def suspended_reading(last: GpuReading) -> GpuReading:
    """Return the part of a reading that still holds."""
    unchanged = {name: getattr(last, name) for name in _KEPT_FIELDS}
    unsupported = (absence for absence in last.absent if absence.what in _KEPT_FIELDS)
    return GpuReading(
        identity=last.identity, is_suspended=True, absent=(*unsupported, SUSPENDED), **unchanged
    )

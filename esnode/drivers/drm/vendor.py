"""Interface for the vendor-specific part of the DRM driver."""

from typing import Protocol

from cluster.base.structs import dataclass
from esnode.drivers.drm.cards import Card
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.gpu_detail import GpuInstance
from esnode.model.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class Cap:
    """A card's power limit and its range."""

    path: str
    """The file to write, in microwatts."""
    watts: float | None
    minimum_watts: float | None
    maximum_watts: float | None
    default_watts: float | None = None


class Vendor(Protocol):
    """Reads one vendor's sysfs attributes. Each call covers one card and may hang."""

    name: str
    """Reported as `GpuInventory.driver`."""
    drivers: frozenset[str]
    """Supported kernel drivers."""

    def is_integrated(self, card: Card) -> bool:
        """Whether the card is integrated graphics, which is not used for jobs."""
        ...

    def identify(self, card: Card, index: int) -> GpuIdentity:
        """Identify the card without reading sensors, so that a hung card can be listed.

        Raises:
            DeviceFault: the identity is temporarily unknown.
        """
        ...

    def read(self, card: Card, gpu: GpuIdentity) -> GpuReading:
        """Read the card's inexpensive metrics."""
        ...

    def read_instances(self, card: Card) -> tuple[GpuInstance, ...] | Absence | None:
        """Return the partitions, None if unpartitioned, or why they are unknown."""
        ...

    def read_cap(self, card: Card) -> Cap | Absence:
        """Return the power limit, or why it is unavailable."""
        ...

    def read_draw(self, card: Card) -> float | None:
        """Return the draw in watts, reading as few files as possible."""
        ...

"""What a vendor's files mean: the part of a back end that differs between vendors.

Its own file because `driver` is the same for all: it finds cards, and tells lost ones.
"""

from typing import Protocol

from cluster.base.structs import dataclass
from esnode.drivers.drm.cards import Card
from esnode.readings.gpu import GpuIdentity, GpuReading
from esnode.readings.gpu_detail import GpuInstance
from esnode.readings.host import Absence


@dataclass(frozen=True, slots=True, kw_only=True)
class Cap:
    """A card's power limit, as its files have it."""

    path: str
    """Where it is written, in microwatts."""
    watts: float | None
    minimum_watts: float | None
    maximum_watts: float | None
    default_watts: float | None = None


class Vendor(Protocol):
    """One vendor's reading of sysfs. Every call is about one card, and may hang with it."""

    name: str
    """The `driver` of inventories."""
    drivers: frozenset[str]
    """The kernel's drivers whose cards it knows."""

    def is_integrated(self, card: Card) -> bool:
        """Whether the card is a processor's own graphics: none that anybody would give work."""
        ...

    def identify(self, card: Card, index: int) -> GpuIdentity:
        """Who the card is. No sensor is asked, so that a card that hangs can be listed."""
        ...

    def read(self, card: Card, gpu: GpuIdentity) -> GpuReading:
        """Everything that is quickly told."""
        ...

    def read_instances(self, card: Card) -> tuple[GpuInstance, ...] | Absence | None:
        """The parts of a split card, None for a whole one, or why it does not tell."""
        ...

    def read_cap(self, card: Card) -> Cap | Absence:
        """The power limit, or why the card takes none."""
        ...

    def read_draw(self, card: Card) -> float | None:
        """The draw in watts, by as few files as can be."""
        ...

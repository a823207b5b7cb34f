"""Device power limits: supported ranges, enforced values and write results.

Values are whole watts. Ranges and enforced limits are rounded up so that they remain upper bounds.
"""

import math
from typing import Literal

from cluster.base.structs import dataclass

Kind = Literal["gpu", "cpu"]

UNLISTED = "unlisted:"
"""With a PCI address, names an accelerator that a driver should list, but does not."""
UNSUPPORTED = "unsupported:"
"""With a PCI address, names an accelerator that no driver of esnode can limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """A requested power limit for one device."""

    device: str
    """The UUID of a GPU, or the powercap zone of a processor's package (``intel-rapl:0``)."""
    watts: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitRange:
    """The supported range of a device's power limit."""

    device: str
    kind: Kind
    minimum_watts: int
    maximum_watts: int
    default_watts: int | None = None
    """Limit after a driver load; ``None`` if unknown."""
    is_workstation_card: bool = False
    is_set_by_firmware: bool = False
    """The device takes no limit from software. The range is then only its maximum."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EnforcedLimit:
    """A device's power limit as read back from the hardware."""

    device: str
    enforced_watts: int | None
    """Lowest of all active limits, including the BMC's; ``None`` if unknown."""
    requested_watts: int | None
    """Last in-band request by any process. Above `enforced_watts` while another limit is lower;
    below it until a reduction takes effect.
    """
    draw_watts: int | None = None
    """Current draw; ``None`` if it requires a full reading."""
    is_held_back: bool | None = None
    """Whether the limit is throttling the device; ``None`` if unknown."""
    module: str = ""
    """Identifies the superchip that holds this GPU; empty for other devices."""
    module_watts: int | None = None
    """The limit on that superchip's GPUs and CPU together; ``None`` if unknown."""
    clock_megahertz: int | None = None
    """The SM clock, read only while the limit throttles the device."""
    mean_draw_watts: int | None = None
    """The driver's average over the last second; set only if this or the draw exceeds the limit."""

    @property
    def reported_watts(self) -> int | None:
        """The higher of the enforced and requested limits; ``None`` if unknown."""
        if self.enforced_watts is None:
            return None
        return max(self.enforced_watts, self.requested_watts or 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitWritten:
    """The device accepted the limit or already had it; see `enforced_watts` for the effect."""

    device: str
    asked_watts: int
    before_watts: int | None
    """Enforced limit before the write."""
    enforced_watts: int | None
    """Read back after the write; may still be the old value. ``None`` if unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitRefused:
    """A limit write was skipped, was rejected, or has an unknown result."""

    device: str
    asked_watts: int
    enforced_watts: int | None
    reason: str
    """Operator-facing cause and remedy."""
    is_postponed: bool = False
    """The write was not attempted because another step must complete first."""
    may_have_applied: bool = False
    """The call failed without a rejection, so the device may have accepted the write."""


LimitOutcome = LimitWritten | LimitRefused


def round_up(watts: float | None) -> int | None:
    """Round up to whole watts, preserving ``None``."""
    return None if watts is None else math.ceil(watts)

"""Read-only view of a power-limited device."""

from cluster.base.structs import dataclass
from esnode.readings.limits import LimitRange


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceView:
    """A device's power limit and draw, for display."""

    range: LimitRange
    enforced_watts: int | None
    draw_watts: float | None
    set_by: str
    """``esnode``, ``other``, ``default``, or ``unknown`` if the limit is unreadable."""
    is_given_up: bool
    is_refusing: bool
    """The device rejects raises, so its unused power goes to other devices."""
    refusal: str

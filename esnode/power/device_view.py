"""What people are shown of one limited device.

Its own file because it is read by whoever tells of devices, who has no use for how they are held.
"""

from cluster.base.structs import dataclass
from esnode.readings.limits import LimitRange


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceView:
    """One device, for people."""

    range: LimitRange
    enforced_watts: int | None
    draw_watts: float | None
    set_by: str
    """``esnode``, ``other``, ``default``, or ``unknown`` where it does not say what it obeys."""
    is_given_up: bool
    is_refusing: bool
    """It takes no raise: what it cannot have goes to the others."""
    refusal: str

"""Interface of power limit back ends, in whole watts.

Calls block and may hang, so each covers one device. Different devices may be called concurrently.
"""

from typing import Protocol

from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, LimitRange

LOWEST_RATIO = 0.5
"""Default minimum limit, as a fraction of the maximum. Much lower limits waste energy and are
overshot (Zhang and Hoffmann: under 65% of optimal performance at very low caps).
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundDevices:
    """Result of device discovery."""

    devices: tuple[str, ...] = ()
    absent: tuple[Absence, ...] = ()
    """Devices that cannot be opened, or why there are none."""


class LimitDevices(Protocol):
    """Reads and sets power limits for one kind of device."""

    name: str
    """``gpu``, ``simulated`` or ``rapl``."""

    def discover(self) -> FoundDevices:
        """List the devices. Failures are reported in `absent`, never raised."""
        ...

    def limit_range(self, device: str) -> LimitRange | Absence:
        """Return the allowed limit range, or why limits are unsupported.

        Raises:
            DeviceFault: the device did not answer.
        """
        ...

    def enforced(self, device: str) -> EnforcedLimit:
        """Return the enforced limit.

        Raises:
            DeviceFault: the device did not answer.
        """
        ...

    def set_limit(self, device: str, watts: int) -> None:
        """Request a limit. Confirm it with `enforced` after the settle time.

        Raises:
            PowerLimitRefused: the device kept its old limit.
            DeviceFault: the device did not respond; its limit is unknown.
        """
        ...

"""Decides what a GPU can do: whether its power limit can be set, and its draw be read.

Health checks, the job queue, power control and the views all use these answers. A reading lists
each value that it lacks as an `Absence`, whose `what` names the field. An absence that `is_passing`
is a temporary failure.

An absent value has several meanings: unsupported, failed, or not asked for. Only this module tells
them apart. Whether a GPU answers at all is decided in `esnode.drivers.answers`.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

from esnode.model.readings.host import Absence

_DRAWS = ("power_average_watts", "power_instant_watts")


class LimitControl(StrEnum):
    """Who determines a GPU's power limit."""

    SETTABLE = "settable"
    """Software: the driver's default, the site or esnode. A BMC can still lower the limit."""
    FIXED = "fixed"
    """Nobody: the minimum equals the maximum."""
    FIRMWARE = "firmware"
    """The firmware moves the limit up to the maximum, as in a laptop, and takes no request."""
    NONE = "none"
    """The GPU has no limit that software can see."""
    UNKNOWN = "unknown"
    """The limit or its range cannot be read at present."""


class GpuCapabilities(NamedTuple):
    """The capabilities of a GPU that answers."""

    limit: LimitControl
    lowest_limit_watts: float | None
    """The lowest bound that software can put on the draw. Of a firmware's limit, the maximum."""
    has_draw: bool | None
    """Whether the GPU measures its draw; None while the sensor fails or the GPU is suspended."""
    has_memory_owners: bool
    """Whether every user of the GPU's memory can be listed. If not, used memory proves no work."""


def limit_control(
    low_watts: float | None,
    high_watts: float | None,
    why: Absence | None,
    absent: Iterable[Absence],
    *,
    is_read_only: bool,
) -> LimitControl:
    """Classify a range of limits. `why` is the driver's reason if the range is missing.

    `absent` lists the GPU's missing readings. An absence that `is_passing` is temporary, so it
    makes the result unknown and not unsupported.
    """
    if low_watts is None or high_watts is None:
        is_unsupported = why is not None and not why.is_passing
        return LimitControl.NONE if is_unsupported else LimitControl.UNKNOWN
    if high_watts <= 0 or low_watts > high_watts:
        return LimitControl.NONE
    if is_read_only:
        return LimitControl.FIRMWARE
    if any(
        absence.is_passing and absence.what == "power_limit_enforced_watts" for absence in absent
    ):
        return LimitControl.UNKNOWN
    return LimitControl.FIXED if low_watts == high_watts else LimitControl.SETTABLE


def measures_draw(watts: float | None, absent: Iterable[Absence]) -> bool | None:
    """Return `GpuCapabilities.has_draw`."""
    if watts is not None:
        return True
    absences = [absence for absence in absent if absence.what.startswith(_DRAWS)]
    is_unsupported = bool(absences) and not any(absence.is_passing for absence in absences)
    return False if is_unsupported else None

"""What hardly changes of a device: error counters, lost memory, the link, modes, bounds.

Its own file because it decides how often they are asked for. They are most of the calls of a
reading, and each is a question to the driver.
"""

from collections.abc import Callable, Sequence
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.drivers.nvml.activity import read_bar1, read_fans, read_violations
from esnode.drivers.nvml.bounds import read_highest_clocks, read_limit_range, read_thresholds
from esnode.drivers.nvml.fields import FieldId, Fields, Values
from esnode.drivers.nvml.health import (
    read_best_pcie,
    read_ecc,
    read_ecc_by_location,
    read_lost_memory,
    read_modes,
    read_pcie,
)
from esnode.readings.gpu import GpuIdentity
from esnode.readings.host import Absence
from esnode.runtime.clock import monotonic_seconds

SELDOM_SECONDS = 4.5
"""How long the answers are believed; at the default interval each reading asks anew.

What changes meanwhile changes by a fault, which NVML's events tell at once, or by hand; counters
lose nothing by it.
"""

HARDLY_EVER = 12
"""So many times as long for what changes with the board, its firmware or by an operator's hand.

An answer that lacks something by an error of the moment is believed no longer than others at first,
and then twice as long each time: on some parts such an error stays.
"""

Step = Callable[[GpuIdentity, Fields], Values]


@dataclass(slots=True)
class _Kept:
    """The last answers to some questions."""

    steps: Sequence[Step]
    times: int = 1
    values: Values = field(default_factory=dict)
    absent: tuple[Absence, ...] = ()
    errors: int = 0
    """How often in a row something was missing by an error of the moment."""
    asked_at_seconds: float | None = None

    def recall(self, identity: GpuIdentity, fields: Fields) -> Values:
        """The answers, asked for anew once their time is over.

        Raises:
            DeviceGone: the device or the session is void.
        """
        now = monotonic_seconds()
        asked = self.asked_at_seconds
        times = min(self.times, 1 << (self.errors - 1)) if self.errors else self.times
        if asked is not None and now - asked < SELDOM_SECONDS * times:
            fields.absent.extend(self.absent)
            return self.values
        values: Values = {}
        count = len(fields.absent)
        for step in self.steps:
            values |= step(identity, fields)
        self.values, self.absent = values, tuple(fields.absent[count:])
        has_error = any(one.is_passing for one in self.absent)
        self.errors = min(self.errors + 1, self.times) if has_error else 0
        self.asked_at_seconds = now
        return values


class Seldom:
    """The last answers of one device."""

    def __init__(self, violations: dict[str, FieldId]) -> None:
        """`violations` are the fields of the counters of held clocks, by policy."""
        self._changing = _Kept(
            (
                read_bar1,
                read_fans,
                lambda _, fields: read_violations(fields, violations),
                read_ecc,
                read_lost_memory,
                read_pcie,
                read_modes,
            )
        )
        self._lasting = _Kept(
            (
                read_thresholds,
                read_highest_clocks,
                read_limit_range,
                read_best_pcie,
                read_ecc_by_location,
            ),
            times=HARDLY_EVER,
        )
        self._errors: object = None

    def recall(self, identity: GpuIdentity, fields: Fields) -> Values:
        """These values; asked for anew once their time is over.

        Raises:
            DeviceGone: the device or the session is void.
        """
        values = self._changing.recall(identity, fields)
        if values["ecc"] != self._errors:  # where they were has changed with their number
            self._errors = values["ecc"]
            self._lasting.asked_at_seconds = None
        lasting = self._lasting.recall(identity, fields)
        return lasting | values | {"ecc": values["ecc"] + lasting["ecc"]}

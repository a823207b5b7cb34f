"""Caches slowly changing NVML values, which account for most calls of a full read.

There are two groups. Counters and modes expire after `CACHE_SECONDS`, and static values such as
thresholds last `STATIC_CACHE_FACTOR` times as long.
"""

from collections.abc import Callable, Sequence
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.drivers.nvml._capabilities import read_driver_model
from esnode.drivers.nvml.activity import read_bar1, read_fans, read_violations
from esnode.drivers.nvml.bounds import read_highest_clocks, read_limit_range, read_thresholds
from esnode.drivers.nvml.fields import FieldId, NvmlFieldReader, Values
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

CACHE_SECONDS = 4.5
"""Cache lifetime, just under the default collection interval.

Faults also arrive immediately as events, and counters lose nothing by a late read.
"""

STATIC_CACHE_FACTOR = 12
"""Lifetime multiplier for values that change only with hardware, firmware or configuration.

After a transient error it restarts at 1 and doubles, since such errors persist on some models.
"""

Step = Callable[[GpuIdentity, NvmlFieldReader], Values]


@dataclass(slots=True)
class _CachedGroup:
    """Cached results of a group of reads."""

    steps: Sequence[Step]
    times: int = 1
    """The lifetime, as a multiple of `CACHE_SECONDS`."""
    values: Values = field(default_factory=dict)
    absent: tuple[Absence, ...] = ()
    errors: int = 0
    """Consecutive refreshes with a transient error."""
    asked_at_seconds: float | None = None
    """The monotonic time of the last refresh; None forces one."""

    def recall(self, identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
        """Return the values, refreshing them if expired.

        Raises:
            DeviceGone: the device or the session is invalid.
        """
        now = monotonic_seconds()
        read_at = self.asked_at_seconds
        lifetime_factor = min(self.times, 1 << (self.errors - 1)) if self.errors else self.times
        if read_at is not None and now - read_at < CACHE_SECONDS * lifetime_factor:
            fields.absent.extend(self.absent)
            return self.values
        values: Values = {}
        first_absent = len(fields.absent)
        for step in self.steps:
            values |= step(identity, fields)
        self.values, self.absent = values, tuple(fields.absent[first_absent:])
        has_error = any(absence.is_passing for absence in self.absent)
        self.errors = min(self.errors + 1, self.times) if has_error else 0
        self.asked_at_seconds = now
        return values


class SlowFieldCache:
    """Cache of one device's slowly changing values."""

    def __init__(self, violations: dict[str, FieldId]) -> None:
        """`violations` maps throttle policies to their counters' field IDs."""
        self._changing = _CachedGroup(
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
        self._lasting = _CachedGroup(
            (
                read_thresholds,
                read_highest_clocks,
                read_limit_range,
                read_best_pcie,
                read_driver_model,
                read_ecc_by_location,
            ),
            times=STATIC_CACHE_FACTOR,
        )
        self._errors: object = None
        """The ECC totals at the previous call."""

    def recall(self, identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
        """Return the values, refreshing them if expired.

        Raises:
            DeviceGone: the device or the session is invalid.
        """
        values = self._changing.recall(identity, fields)
        if values["ecc"] != self._errors:  # totals changed: refresh per-location counts
            self._errors = values["ecc"]
            self._lasting.asked_at_seconds = None
        lasting = self._lasting.recall(identity, fields)
        return lasting | values | {"ecc": values["ecc"] + lasting["ecc"]}

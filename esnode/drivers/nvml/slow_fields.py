"""Caches slowly changing NVML values, which account for most calls of a full read.

Counters and modes expire after `CACHE_SECONDS`. Static values such as thresholds last
`STATIC_CACHE_FACTOR` times as long, and so do values whose change a cheaper read would reveal: the
details of ECC errors, and what only a process can change.
"""

from collections.abc import Callable, Sequence
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.base.clock import monotonic_seconds
from esnode.drivers.nvml.activity import (
    read_bar1,
    read_fans,
    read_video_utilization,
    read_violations,
)
from esnode.drivers.nvml.bounds import read_highest_clocks, read_limit_range, read_thresholds
from esnode.drivers.nvml.capabilities import read_driver_model
from esnode.drivers.nvml.fields import FieldId, NvmlFieldReader, Values
from esnode.drivers.nvml.health import (
    read_best_pcie,
    read_ecc,
    read_ecc_by_location,
    read_lost_memory,
    read_modes,
    read_pcie,
    read_volatile_errors,
)
from esnode.model.readings.gpu import GpuIdentity
from esnode.model.readings.host import Absence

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
                lambda _, fields: read_violations(fields, violations),
                read_volatile_errors,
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
                _read_all_ecc,
            ),
            times=STATIC_CACHE_FACTOR,
        )
        self._fans = _CachedGroup((read_fans,))
        self._usage = _CachedGroup((read_bar1, read_video_utilization), times=STATIC_CACHE_FACTOR)
        self._was_in_use = False
        self._errors: object = None
        """The volatile ECC totals at the previous call."""

    def recall(self, identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
        """Return the values, refreshing them if expired.

        Raises:
            DeviceGone: the device or the session is invalid.
        """
        usage = self.recall_usage(identity, fields, is_in_use=True)
        return usage | self.recall_hardware(identity, fields)

    def recall_hardware(self, identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
        """Return the values that do not depend on a process."""
        values = self._changing.recall(identity, fields)
        if values["ecc"] != self._errors:  # totals changed: refresh the other counts
            self._errors = values["ecc"]
            self._lasting.asked_at_seconds = None
        lasting = self._lasting.recall(identity, fields)
        fans = self._fans.recall(identity, fields)
        has_no_fan = fans.get("fan_speed_ratios") == ()
        self._fans.times = STATIC_CACHE_FACTOR if has_no_fan else 1
        return lasting | values | fans | {"ecc": lasting["ecc"]}

    def recall_usage(
        self, identity: GpuIdentity, fields: NvmlFieldReader, *, is_in_use: bool
    ) -> Values:
        """Return the use of BAR1 and the video engines, which is constant on an unused GPU."""
        if is_in_use or self._was_in_use:
            self._usage.asked_at_seconds = None
        values = self._usage.recall(identity, fields)
        # The video engines report a mean, which outlasts the process.
        is_video_busy = values["encoder_utilization_ratio"] or values["decoder_utilization_ratio"]
        self._was_in_use = is_in_use or bool(is_video_busy)
        return values


def _read_all_ecc(identity: GpuIdentity, fields: NvmlFieldReader) -> Values:
    totals = read_ecc(identity, fields)
    return totals | {"ecc": totals["ecc"] + read_ecc_by_location(identity, fields)["ecc"]}

"""Backoff for devices that repeatedly reject a higher power limit.

One rejection proves little, since the setter also postpones raises while reductions settle. After
repeated rejections a device stays at its current limit, freeing power for the others, and is probed
with one-watt raises. Writes that never reached the device (a full disk, say) are retried sooner.
Reductions are not tracked: an unlowered device still counts at its limit.
"""

from cluster.base.structs import dataclass

REFUSALS_MIN = 3
REFUSING_SECONDS = 5.0
"""Longer than the settle time, during which the setter postpones raises."""
TRY_SECONDS = 5.0
TRY_SECONDS_MAX = 10.0
TRY_POSTPONED_SECONDS = 3.0
TRY_WATTS = 1
"""Probe size: negligible cost, yet as informative as a full raise."""


@dataclass(slots=True, eq=False)
class _Backoff:
    first_seconds: float
    refusals_count: int = 0
    is_refusing: bool = False
    try_seconds: float = 0.0
    """Time of the next probe."""
    pause_seconds: float = TRY_SECONDS


class RejectedRaises:
    """Tracks rejected raises per device."""

    def __init__(self) -> None:
        self._watches: dict[str, _Backoff] = {}

    def refused(self, device: str, now: float, *, is_postponed: bool = False) -> None:
        """Record a rejected raise. `is_postponed` means that it never reached the device."""
        watch = self._watches.setdefault(device, _Backoff(first_seconds=now))
        watch.refusals_count += 1
        if watch.is_refusing and is_postponed:
            watch.try_seconds = now + TRY_POSTPONED_SECONDS
        elif watch.is_refusing:
            watch.pause_seconds = min(TRY_SECONDS_MAX, 2 * watch.pause_seconds)
            watch.try_seconds = now + watch.pause_seconds
        elif watch.refusals_count >= REFUSALS_MIN and now - watch.first_seconds >= REFUSING_SECONDS:
            watch.is_refusing = True
            pause_seconds = TRY_POSTPONED_SECONDS if is_postponed else watch.pause_seconds
            watch.try_seconds = now + pause_seconds

    def took(self, device: str) -> None:
        """Record an accepted raise."""
        self._watches.pop(device, None)

    def is_refusing(self, device: str) -> bool:
        """Whether the device is held at its current limit."""
        watch = self._watches.get(device)
        return watch is not None and watch.is_refusing

    def is_resting(self, device: str, now: float) -> bool:
        """Whether the device is in backoff."""
        watch = self._watches.get(device)
        return watch is not None and watch.is_refusing and now < watch.try_seconds

    def is_to_try(self, device: str, now: float) -> bool:
        """Whether a probe of `TRY_WATTS` is due."""
        return self.is_refusing(device) and not self.is_resting(device, now)

"""Backoff for devices that repeatedly reject a higher power limit.

One rejection proves little, since the setter also postpones raises while reductions settle. After
repeated rejections a device stays at its current limit, freeing power for the others, and is probed
with one-watt raises. Writes that never reached the device (a full disk, say) are retried sooner.
Reductions are not tracked: an unlowered device still counts at its limit.
"""

from cluster.base.structs import dataclass

REFUSALS_MIN = 3
"""The rejections, over at least `REFUSING_SECONDS`, after which a device is held at its limit."""
REFUSING_SECONDS = 5.0
"""Longer than the settle time, during which the setter postpones raises."""
PROBE_SECONDS = 5.0
"""The first pause between probes. It doubles after each rejection, up to the maximum."""
PROBE_SECONDS_MAX = 10.0
POSTPONED_PROBE_SECONDS = 3.0
"""The pause after a probe that never reached the device."""
PROBE_WATTS = 1
"""Probe size: negligible cost, yet as informative as a full raise."""


@dataclass(slots=True, eq=False)
class _Backoff:
    first_seconds: float
    """Time of the first rejection."""
    refusals_count: int = 0
    is_refusing: bool = False
    try_seconds: float = 0.0
    """Time of the next probe."""
    pause_seconds: float = PROBE_SECONDS


class RejectedRaises:
    """Tracks rejected raises per device."""

    def __init__(self) -> None:
        self._backoffs: dict[str, _Backoff] = {}

    def record_rejection(self, device: str, now: float, *, is_postponed: bool = False) -> None:
        """Record a rejected raise. `is_postponed` means that it never reached the device."""
        backoff = self._backoffs.setdefault(device, _Backoff(first_seconds=now))
        backoff.refusals_count += 1
        if backoff.is_refusing and is_postponed:
            backoff.try_seconds = now + POSTPONED_PROBE_SECONDS
        elif backoff.is_refusing:
            backoff.pause_seconds = min(PROBE_SECONDS_MAX, 2 * backoff.pause_seconds)
            backoff.try_seconds = now + backoff.pause_seconds
        elif (
            backoff.refusals_count >= REFUSALS_MIN
            and now - backoff.first_seconds >= REFUSING_SECONDS
        ):
            backoff.is_refusing = True
            pause_seconds = POSTPONED_PROBE_SECONDS if is_postponed else backoff.pause_seconds
            backoff.try_seconds = now + pause_seconds

    def record_acceptance(self, device: str) -> None:
        """Record an accepted raise."""
        self._backoffs.pop(device, None)

    def is_refusing(self, device: str) -> bool:
        """Whether the device is held at its current limit."""
        backoff = self._backoffs.get(device)
        return backoff is not None and backoff.is_refusing

    def is_backing_off(self, device: str, now: float) -> bool:
        """Whether the device is in backoff."""
        backoff = self._backoffs.get(device)
        return backoff is not None and backoff.is_refusing and now < backoff.try_seconds

    def is_probe_due(self, device: str, now: float) -> bool:
        """Whether a probe of `PROBE_WATTS` is due."""
        return self.is_refusing(device) and not self.is_backing_off(device, now)

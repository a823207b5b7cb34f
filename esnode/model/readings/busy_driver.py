"""Tells a busy GPU driver from a hung GPU, for discovery, telemetry and power limits alike."""

from math import inf

RECOVERY_SECONDS = 5.0
"""How long a driver may take to answer all blocked calls, once it has answered the first."""


class BusyDriverCheck:
    """If all of several GPUs stall, the driver is at fault and not a device.

    The blocked calls do not return at the same instant. The GPUs that answer last would look hung
    for a moment, so the driver stays busy until they answer, or for `RECOVERY_SECONDS`.
    """

    def __init__(self) -> None:
        self._busy_until_seconds = -inf
        """Infinite while no GPU has answered."""

    def update(self, *, are_all_stalled: bool, is_any_stalled: bool, now: float) -> bool:
        """Record a round of calls, and return whether the driver is busy."""
        if are_all_stalled:
            self._busy_until_seconds = inf
        elif is_any_stalled:
            self._busy_until_seconds = min(self._busy_until_seconds, now + RECOVERY_SECONDS)
        else:
            self._busy_until_seconds = -inf
        return now < self._busy_until_seconds

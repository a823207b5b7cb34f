"""Delays the host's degradation flags until their cause has lasted.

A healthy host exceeds each threshold at times: it writes a checkpoint, wakes a disk, or swaps out
idle pages.
"""

from collections.abc import Mapping

from esnode.model.readings.snapshot import HealthState

LASTING_SECONDS = {
    "disk_busy": 60.0,
    "disk_latency": 60.0,
    "network_drops": 15.0,
    "tcp_retransmissions": 60.0,
    "swap": 60.0,
}


class LastingFlags:
    """Remembers since when each flag has been raised without a break."""

    def __init__(self, seconds: Mapping[str, float] = LASTING_SECONDS) -> None:
        self._seconds = seconds
        self._since: dict[tuple[str, str], float] = {}

    def update(self, health: HealthState, now: float) -> HealthState:
        """Return the health without the flags that are too recent."""
        keys = [(flag.kind, flag.subject) for flag in health.flags]
        self._since = {key: self._since.get(key, now) for key in keys}
        flags = tuple(
            flag
            for flag in health.flags
            if now - self._since[flag.kind, flag.subject] >= self._seconds.get(flag.kind, 0.0)
        )
        return HealthState(flags=flags, score=len({flag.kind for flag in flags}))

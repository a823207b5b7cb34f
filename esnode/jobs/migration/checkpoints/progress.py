"""Transfer progress. Rate and remaining time are None until enough samples exist."""

from collections import deque

from cluster.base.structs import dataclass

RATE_SECONDS = 10.0
_RATE_SECONDS_MIN = 1.0
"""Minimum observation time for a rate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferProgress:
    """A snapshot of a transfer's progress."""

    verified_bytes: int
    """Bytes written to disk with a matching hash."""
    total_bytes: int
    rate_bytes_per_second: float | None
    left_seconds: float | None

    @property
    def done_ratio(self) -> float:
        """The completed fraction, 0 to 1."""
        return self.verified_bytes / self.total_bytes if self.total_bytes else 1.0


class TransferMeter:
    """Measures transfer rate over a sliding window of `RATE_SECONDS`."""

    def __init__(self, *, total_bytes: int, verified_bytes: int, now: float) -> None:
        self._total_bytes = total_bytes
        self.verified_bytes = verified_bytes
        self._seen: deque[tuple[float, int]] = deque([(now, verified_bytes)])

    def add(self, size_bytes: int, now: float) -> None:
        """Count newly verified bytes."""
        self.verified_bytes += size_bytes
        self._seen.append((now, self.verified_bytes))
        self._forget(now)

    def _forget(self, now: float) -> None:
        # Keep one sample older than the window as its baseline.
        while len(self._seen) > 1 and self._seen[1][0] <= now - RATE_SECONDS:
            self._seen.popleft()

    def progress(self, now: float) -> TransferProgress:
        """Return the current progress."""
        self._forget(now)
        begin_seconds, begin_bytes = self._seen[0]
        passed_seconds = min(now - begin_seconds, RATE_SECONDS)
        left_bytes = self._total_bytes - self.verified_bytes
        rate = None
        if passed_seconds >= _RATE_SECONDS_MIN:
            rate = (self.verified_bytes - begin_bytes) / passed_seconds
        left_seconds = left_bytes / rate if rate else None
        return TransferProgress(
            verified_bytes=self.verified_bytes,
            total_bytes=self._total_bytes,
            rate_bytes_per_second=rate,
            left_seconds=left_seconds if left_bytes else 0.0,
        )

"""Counts this process's NVML device calls, and detects a slow driver."""

import threading
from time import perf_counter

_SLOW_SECONDS = 0.003
_CONGESTED_SECONDS = 0.1
"""Includes the wait behind other threads' calls. A power poll makes five calls per GPU."""
_WINDOW_CALLS = 200
_SLOW_RATIO = 0.6
_RECOVERED_RATIO = 0.2
"""Shares of slow calls. A mean duration would follow single stalls and waits for the GIL."""


class CallStats:
    """Totals of finished calls. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._slow_ratio = self._congested_ratio = 0.0
        self.is_slow = self.is_congested = False
        self.totals: dict[str, tuple[int, float]] = {}
        """(calls, seconds) of `OWN`, and of the power helper as it last reported."""

    def record(self, started_seconds: float) -> None:
        """Count a call that began at this `perf_counter` time."""
        seconds = perf_counter() - started_seconds
        with self._lock:
            count, total = self.totals.get(OWN, (0, 0.0))
            self.totals[OWN] = count + 1, total + seconds
            # Moving averages of the share of slow calls. Each flag has hysteresis.
            self._slow_ratio += ((seconds > _SLOW_SECONDS) - self._slow_ratio) / _WINDOW_CALLS
            self.is_slow = self._slow_ratio > (_RECOVERED_RATIO if self.is_slow else _SLOW_RATIO)
            is_queued = seconds > _CONGESTED_SECONDS
            self._congested_ratio += (is_queued - self._congested_ratio) / _WINDOW_CALLS
            threshold = _RECOVERED_RATIO if self.is_congested else _SLOW_RATIO
            self.is_congested = self._congested_ratio > threshold

    def record_helper(self, count: int, seconds: float) -> None:
        """Store the power helper's totals."""
        self.totals["helper"] = count, seconds


OWN = "agent"
NVML_CALLS = CallStats()
"""Global, as the library and its locks are."""

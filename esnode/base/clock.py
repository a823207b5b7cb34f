"""System clocks, for I/O code only; pure logic receives `now` as an argument.

Use wall time for display and journals, and `monotonic_seconds` for measurements. Thread-safe.
"""

import time

from cluster.base import system


def unix_seconds() -> float:
    """Return wall time in seconds since the Unix epoch."""
    return time.time()  # noqa: TID251  # the one permitted call


def monotonic_seconds() -> float:
    """Return monotonic time, which stops during suspend."""
    return time.monotonic()  # noqa: TID251  # the one permitted call


def boottime_seconds() -> float:
    """Return monotonic time including suspend, matching the time that elapsed for peers."""
    return system.boottime_seconds()

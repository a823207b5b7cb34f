"""Sorts a workload's measured speeds by power limit. No I/O.

A *window* is a few seconds in which the limit stayed the same, and gives one measurement of speed
and draw. A *level* is the median of several windows at one limit. Both are stored as a `Level`. The
levels show how much a power cap slows the workload down.
"""

from collections import deque
from collections.abc import Sequence
from statistics import median

from esnode.jobs.inventory.pace import Level

LIMIT_TOLERANCE_RATIO = 0.015
"""Limits that differ by at most this part of the maximum count as the same limit."""
WINDOWS_MIN = 3
WINDOWS_MAX = 15
CHANGE_RATIO = 0.08
"""A lasting change of speed at the same limit means that the work has changed."""


class LevelTable:
    """Keeps the median of the recent windows at each limit, which ignores a disturbed window."""

    def __init__(self) -> None:
        self.levels: tuple[Level, ...] = ()
        self._windows: dict[float, deque[Level]] = {}

    def add(self, window: Level) -> None:
        """Add a window that was measured at one limit."""
        limit = window.limit_ratio
        near = (known for known in self._windows if abs(known - limit) <= LIMIT_TOLERANCE_RATIO)
        key = next(near, limit)
        windows = self._windows.setdefault(key, deque(maxlen=WINDOWS_MAX))
        windows.append(window)
        earlier = list(windows)[:-WINDOWS_MIN]
        recent = list(windows)[-WINDOWS_MIN:]
        # If the work itself has changed, the measurements at all limits are out of date.
        if len(earlier) >= WINDOWS_MIN and _has_changed(earlier, recent):
            self._windows = {key: deque(recent, maxlen=WINDOWS_MAX)}
        complete = (known for known in self._windows.values() if len(known) >= WINDOWS_MIN)
        self.levels = tuple(sorted(map(_typical, complete)))


def _has_changed(earlier: Sequence[Level], recent: Sequence[Level]) -> bool:
    usual = _typical(earlier).per_second
    changes = [window.per_second / usual - 1 for window in recent]
    return min(changes) > CHANGE_RATIO or max(changes) < -CHANGE_RATIO


def _typical(windows: Sequence[Level]) -> Level:
    return Level(
        limit_ratio=median(window.limit_ratio for window in windows),
        per_second=median(window.per_second for window in windows),
        watts=median(window.watts for window in windows),
        is_capped=2 * sum(window.is_capped for window in windows) >= len(windows),
    )

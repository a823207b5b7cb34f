"""A device's demand is its highest recent draw, held for as long as its work may resume. No I/O.

Watts take seconds to return, so a job that gave them up in each pause would run each burst slowly.
Max-min fairness then gives every device its demand, or at least an equal limit.

A *peak* is a rack setting that lets the caps total more than the budget, as long as the mean draw
stays within it. `_Peak` here is unrelated: it is one high reading.
"""

from collections import deque
from math import ceil, inf
from typing import NamedTuple

from esnode.model.readings.limits import LimitRange
from esnode.power.measure.demand.gpu_uses import GpuUse

HOLD_SECONDS = 300.0
SHORT_HOLD_SECONDS = 5.0
"""For a device that no program has open, and for work with ``reserve = off``."""
RECENT_SECONDS = 10.0
"""Under a peak, for the watts above a tuned cap. The cap itself is kept without a limit."""
START_SECONDS = 45.0
"""A new process counts as the maximum for this long, because its draw is still unknown."""
HEADROOM_RATIO = 1.04
"""A demand is this much above the draw, so that a limit at the demand does not throttle."""
STEP_WATTS = 10
"""Demands are rounded up to a multiple of this."""


class _Peak(NamedTuple):
    at_seconds: float
    watts: int


class DemandHold:
    """One device's demand."""

    def __init__(self, limits: LimitRange) -> None:
        self.range = limits
        self.is_short = False
        """The work prefers total throughput to its own speed after a pause."""
        self._use = GpuUse()
        self._peaks: deque[_Peak] = deque()
        """The readings that no later one has reached, so the first is the highest."""
        self._read_seconds = -inf
        self._started_seconds = -inf
        self._is_starting = False

    @property
    def is_holding(self) -> bool:
        """Whether the device keeps its watts through a long pause."""
        return self._use.is_open and not self.is_short

    @property
    def watts(self) -> int | None:
        """The demand; None before the first reading."""
        if not self._peaks:
            return None
        if self.is_holding and self._read_seconds - self._started_seconds < START_SECONDS:
            return self.range.maximum_watts
        return self._peaks[0].watts

    @property
    def recent_watts(self) -> int | None:
        """Like `watts`, but from the last `RECENT_SECONDS` only."""
        if not self._peaks or self._read_seconds - self._started_seconds < RECENT_SECONDS:
            return self.watts
        since_seconds = self._read_seconds - RECENT_SECONDS
        return next(peak.watts for peak in self._peaks if peak.at_seconds >= since_seconds)

    def set_use(self, use: GpuUse) -> None:
        """Follow the device's processes. Ended work leaves no demand behind."""
        before = self._use
        self._use = use
        is_replaced = bool(before.pids and use.pids) and before.pids.isdisjoint(use.pids)
        if before.is_open and (is_replaced or not use.is_open):
            self._peaks.clear()
            self._peaks.append(_Peak(self._read_seconds, self.range.minimum_watts))
        if self.range.kind == "gpu" and use.is_open:
            self._is_starting |= not before.is_open or bool(use.pids - before.pids)

    def observe(self, draw_watts: float, *, is_throttled: bool, now: float) -> None:
        """Record a reading. Throttling hides the demand, so it counts as the maximum."""
        self._read_seconds = now
        if self._is_starting:
            self._is_starting = False
            self._started_seconds = now
        watts = self.range.maximum_watts
        if not is_throttled:
            wanted_watts = STEP_WATTS * ceil(HEADROOM_RATIO * draw_watts / STEP_WATTS)
            watts = min(watts, max(wanted_watts, self.range.minimum_watts))
        while self._peaks and self._peaks[-1].watts <= watts:
            self._peaks.pop()
        self._peaks.append(_Peak(now, watts))
        hold_seconds = HOLD_SECONDS if self.is_holding else SHORT_HOLD_SECONDS
        while now - self._peaks[0].at_seconds > hold_seconds:
            self._peaks.popleft()

"""Finds the 60 s in which a power domain came closest to its bound. No I/O."""

from collections import deque
from itertools import pairwise
from typing import NamedTuple

from esnode.model.documents.draw import DomainDraw

MINUTE_SECONDS = 60.0
_GAP_SECONDS_MAX = 15.0
"""A mean across a longer gap in the readings would be invented."""


class Minute(NamedTuple):
    """A domain's mean draw over 60 s."""

    draw_watts: float
    bound_watts: int | None
    """None if no budget applied for part of the time."""
    is_complete: bool
    is_estimated: bool

    @property
    def is_over(self) -> bool:
        """Whether the draw exceeded a bound."""
        return self.bound_watts is not None and self.draw_watts > self.bound_watts

    def is_higher_than(self, other: Minute) -> bool:
        """Compare the draws relative to their bounds. Without a bound, an overload comes first."""
        if self.bound_watts and other.bound_watts:
            return self.draw_watts / self.bound_watts > other.draw_watts / other.bound_watts
        return (self.is_over, self.draw_watts) > (other.is_over, other.draw_watts)


class _Reading(NamedTuple):
    at_seconds: float
    draw_watts: int
    bound_watts: int | None
    is_complete: bool
    is_estimated: bool


class MinuteWindow:
    """A sliding minute, because a budget bounds any 60 s and not only those of the clock."""

    def __init__(self) -> None:
        self._readings: deque[_Reading] = deque()
        self._highest: Minute | None = None
        self._maximum_watts = 0.0

    def add(self, now: float, draw: DomainDraw, *, has_bound: bool) -> None:
        """Add a reading, which counts until the next."""
        readings = self._readings
        if draw["watts"] is None:
            return
        if readings and now - readings[-1].at_seconds > _GAP_SECONDS_MAX:
            readings.clear()
        bound_watts = draw["bound_watts"] if has_bound else None
        readings.append(
            _Reading(now, draw["watts"], bound_watts, draw["is_complete"], draw["is_estimated"])
        )
        start = now - MINUTE_SECONDS
        while len(readings) > 1 and readings[1].at_seconds <= start:
            readings.popleft()
        if readings[0].at_seconds > start:
            return
        joules = sum(
            reading.draw_watts * (following.at_seconds - max(start, reading.at_seconds))
            for reading, following in pairwise(readings)
        )
        bounds = [reading.bound_watts for reading in readings if reading.bound_watts is not None]
        minute = Minute(
            joules / MINUTE_SECONDS,
            max(bounds) if len(bounds) == len(readings) else None,
            all(reading.is_complete for reading in readings),
            any(reading.is_estimated for reading in readings),
        )
        if self._highest is None or minute.is_higher_than(self._highest):
            self._highest = minute
        self._maximum_watts = max(self._maximum_watts, minute.draw_watts)

    def take_maximum_watts(self) -> float:
        """Return the highest mean since the last call, whatever its bound; 0 if there is none."""
        maximum_watts, self._maximum_watts = self._maximum_watts, 0.0
        return maximum_watts

    def take_highest(self) -> Minute | None:
        """Return the minute that came closest to its bound since the last call."""
        highest = self._highest
        self._highest = None
        return highest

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
    bound_watts: int
    is_complete: bool

    @property
    def ratio(self) -> float:
        """The draw relative to the bound."""
        return self.draw_watts / max(1, self.bound_watts)


class _Reading(NamedTuple):
    at_seconds: float
    draw_watts: int
    bound_watts: int
    is_complete: bool


class MinuteWindow:
    """A sliding minute, because a budget bounds any 60 s and not only those of the clock."""

    def __init__(self) -> None:
        self._readings: deque[_Reading] = deque()
        self._highest: Minute | None = None

    def add(self, now: float, draw: DomainDraw) -> None:
        """Add a reading, which counts until the next."""
        readings = self._readings
        if draw["watts"] is None:
            return
        if readings and now - readings[-1].at_seconds > _GAP_SECONDS_MAX:
            readings.clear()
        readings.append(_Reading(now, draw["watts"], draw["bound_watts"], draw["is_complete"]))
        start = now - MINUTE_SECONDS
        while len(readings) > 1 and readings[1].at_seconds <= start:
            readings.popleft()
        if readings[0].at_seconds > start:
            return
        joules = sum(
            reading.draw_watts * (following.at_seconds - max(start, reading.at_seconds))
            for reading, following in pairwise(readings)
        )
        minute = Minute(
            joules / MINUTE_SECONDS,
            max(reading.bound_watts for reading in readings),
            all(reading.is_complete for reading in readings),
        )
        if self._highest is None or minute.ratio > self._highest.ratio:
            self._highest = minute

    def take_highest(self) -> Minute | None:
        """Return the highest minute that has ended since the last call."""
        highest = self._highest
        self._highest = None
        return highest

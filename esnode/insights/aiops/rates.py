"""Rates of counters that are polled at different intervals."""

from collections.abc import Hashable
from typing import NamedTuple


class _Sample(NamedTuple):
    reading: object
    total: float
    at_seconds: float
    rate: float | None


class CounterRates:
    """Remembers each counter's latest rate until the counter is read again."""

    def __init__(self) -> None:
        self._previous: dict[Hashable, _Sample] = {}
        self._current = self._previous

    def next_round(self) -> None:
        """Forget the counters that were not updated since the previous call."""
        self._previous = self._current
        self._current = {}

    def update(self, key: Hashable, reading: object, total: float, now: float) -> float | None:
        """Return the increase per second; None at first and after a reset.

        `reading` is the object that `total` comes from. The same object is not a new sample.
        """
        sample = self._previous.get(key) or _Sample(None, total, now, None)
        if reading is not sample.reading:
            rate = None
            if now > sample.at_seconds and total >= sample.total:
                rate = (total - sample.total) / (now - sample.at_seconds)
            sample = _Sample(reading, total, now, rate)
        self._current[key] = sample
        return sample.rate

"""Rates of counters that are polled at different intervals."""

from collections.abc import Hashable


class CounterRates:
    """Remembers each counter's latest rate until the counter is read again."""

    def __init__(self) -> None:
        self._previous: dict[Hashable, tuple[object, float, float, float | None]] = {}
        self._current = self._previous

    def next_round(self) -> None:
        """Forget the counters that were not updated since the previous call."""
        self._previous, self._current = self._current, {}

    def update(self, key: Hashable, reading: object, total: float, now: float) -> float | None:
        """Return the increase per second; None at first and after a reset.

        `reading` is the object that `total` comes from. The same object is not a new sample.
        """
        state = self._previous.get(key, (None, total, now, None))
        last_reading, before, then, rate = state
        if reading is not last_reading:
            rate = (total - before) / (now - then) if now > then and total >= before else None
            state = (reading, total, now, rate)
        self._current[key] = state
        return rate

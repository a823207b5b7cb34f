"""The highest current of each breaker over a run, and its highest mean over a minute."""

from collections import deque
from collections.abc import Mapping

from simulations.phasors.wiring import Breaker

WINDOW_SECONDS = 60.0


class BreakerPeaks:
    """Each recorded current holds until the next record. Earlier times count as 0 A.

    Means are taken over the minutes that end at a record, so record at short, regular steps.
    """

    def __init__(self) -> None:
        self.highest_amperes: dict[Breaker, float] = {}
        self.highest_minute_amperes: dict[Breaker, float] = {}
        self._records: deque[tuple[float, Mapping[Breaker, float]]] = deque()
        self._coulombs: dict[Breaker, float] = {}
        """The integral of each current from the oldest record to the newest."""

    def record(self, amperes: Mapping[Breaker, float], now: float) -> None:
        """Record the currents from `now` on."""
        records = self._records
        if records:
            since, previous = records[-1]
            self._integrate(previous, now - since)
        records.append((now, dict(amperes)))

        start = now - WINDOW_SECONDS
        while records[0][0] < start:
            since, oldest = records.popleft()
            until = min(start, records[0][0])
            self._integrate(oldest, since - until)
            if until < records[0][0]:
                records.appendleft((start, oldest))

        for breaker, current in amperes.items():
            mean = self._coulombs.get(breaker, 0.0) / WINDOW_SECONDS
            for peaks, value in (
                (self.highest_amperes, current),
                (self.highest_minute_amperes, mean),
            ):
                peaks[breaker] = max(peaks.get(breaker, 0.0), value)

    def _integrate(self, amperes: Mapping[Breaker, float], seconds: float) -> None:
        for breaker, current in amperes.items():
            self._coulombs[breaker] = self._coulombs.get(breaker, 0.0) + current * seconds

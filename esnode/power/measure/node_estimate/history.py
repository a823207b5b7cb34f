"""The recent total draw of a node's devices, to compare with a meter over the meter's period."""

from bisect import bisect_right
from math import inf

_RETAINED_SECONDS = 720.0
"""Longer than the slowest meter's period, window and lag together."""
_SAMPLE_SECONDS_MIN = 0.2
"""A snapshot can repeat the previous one's readings."""
GAP_SECONDS_MAX = 20.0
"""The draw during a longer gap is unknown."""
_THROTTLED_RATIO = 0.9
"""Devices that draw this much of their limits follow a higher limit at once."""


class DrawHistory:
    """Samples of the draw, joined by straight lines and continued flat at both ends."""

    def __init__(self) -> None:
        # One entry per sample in each list: its time, its draw, the energy up to it, and the most
        # that the devices may have drawn around it.
        self._seconds: list[float] = []
        self._watts: list[float] = []
        self._joules: list[float] = []
        self._peaks: list[float] = []
        self._limit_watts = inf

    @property
    def start_seconds(self) -> float:
        """The time of the first sample."""
        return self._seconds[0]

    @property
    def first_watts(self) -> float:
        """The first sample, which stands in for the draw before it."""
        return self._watts[0]

    def add(self, watts: float, at_seconds: float, limit_watts: float = inf) -> None:
        """Record a sample, and the sum of the limits in force."""
        seconds = self._seconds
        joules = 0.0
        peak = watts
        if seconds and at_seconds - seconds[-1] > GAP_SECONDS_MAX:
            self._drop(len(seconds))
        if seconds:
            elapsed = at_seconds - seconds[-1]
            if elapsed < _SAMPLE_SECONDS_MIN:
                return
            joules = self._joules[-1] + elapsed * (self._watts[-1] + watts) / 2
            # `peak_watts` explains why a peak can be above the sample.
            rise = watts - self._watts[-1]
            peak = max(watts, min(watts + rise, max(limit_watts, self._limit_watts)))
            if limit_watts < inf and self._watts[-1] >= _THROTTLED_RATIO * self._limit_watts:
                peak = max(peak, self._watts[-1] + limit_watts - self._limit_watts)
        self._limit_watts = limit_watts
        seconds.append(at_seconds)
        self._watts.append(watts)
        self._joules.append(joules)
        self._peaks.append(peak)
        self._drop(max(0, bisect_right(seconds, at_seconds - _RETAINED_SECONDS) - 1))

    def _drop(self, count: int) -> None:
        for column in (self._seconds, self._watts, self._joules, self._peaks):
            del column[:count]

    def at(self, seconds: float) -> tuple[float, float]:
        """Return the draw at a time, and the energy up to it from an arbitrary origin."""
        times = self._seconds
        draws = self._watts
        after = bisect_right(times, seconds)
        before = after - 1 if after else 0
        elapsed = seconds - times[before]
        watts = draws[before]
        if 0 < after < len(times):
            watts += (draws[after] - watts) * elapsed / (times[after] - times[before])
        return watts, self._joules[before] + elapsed * (draws[before] + watts) / 2

    def mean_watts(self, end_seconds: float, window_seconds: float) -> float:
        """Return the mean over a window, or the draw at its end if it has no length."""
        watts, joules = self.at(end_seconds)
        if not window_seconds:
            return watts
        _, start_joules = self.at(end_seconds - window_seconds)
        return (joules - start_joules) / window_seconds

    def since(self, seconds: float) -> list[float]:
        """Return the samples since a time, and the one before."""
        return self._watts[self._index_before(seconds) :]

    def between(self, start_seconds: float, end_seconds: float) -> list[float]:
        """Return the samples of a period, and those just before and after it."""
        return self._watts[self._index_before(start_seconds) : self._index_before(end_seconds) + 2]

    def peak_watts(self, since_seconds: float) -> float:
        """Return the most that the devices may have drawn since a time.

        GPUs report an average, which shows little more than half of a rise at the next sample.
        Each rise therefore counts twice, up to the limits. Throttled devices may have reached a
        raised limit, even if their load ended before a sample showed it.
        """
        return max(self._peaks[self._index_before(since_seconds) :])

    def _index_before(self, seconds: float) -> int:
        return max(0, bisect_right(self._seconds, seconds) - 1)

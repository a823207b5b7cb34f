"""Models how far the agents' `MinuteAccount` lets a domain draw above its budget.

The agents follow every minute that has begun, once a second. That is too slow for the hundreds of
predictions of a report, so this follows only the minute that is hardest to keep: the one that began
with the present burst. An *excess* is the draw above the budget, as a part of that budget.

Sparse readings cannot tell a burst from a lasting rise, so the model holds each of them to the
budget. It also predicts no joint bursts where the agents allow none: under a limit on the mean, a
fallback in force or a second feed with brief overload, or beside an unsupported agent.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from statistics import fmean

from cluster.power.minute_account import MINUTE_SECONDS, REPAYMENT_RATIO, ROOM_RATIO

_INTERVAL_SECONDS_MAX = 12.0
"""About the longest burst that a minute has room for."""


def shows_bursts(interval_seconds: float) -> bool:
    """Whether readings this far apart can tell a short burst from a lasting rise."""
    return 0 < interval_seconds <= _INTERVAL_SECONDS_MAX


def allowed_excess(steps: Iterable[tuple[float, float]], repayable_ratio: float) -> Iterator[float]:
    """Yield the excess that each step may have; negative to repay.

    A step is its length in seconds, which is 0 after a gap, and the excess that it asks for.
    `repayable_ratio` is how far the domain can stay below its budget to repay a burst.
    """
    account = _Account(repayable_ratio)
    for seconds, excess_ratio in steps:
        if shows_bursts(seconds):
            yield account.allow(excess_ratio, seconds)
        else:  # the minute before this step is unknown, and may have had no room
            account = _Account(repayable_ratio)
            yield 0.0


class _Account:
    """The account during a stretch of readings. Energy is in seconds of the budget."""

    def __init__(self, repayable_ratio: float) -> None:
        self._repayable_ratio = repayable_ratio
        self._is_free = False
        self._left_seconds = MINUTE_SECONDS
        """What remains of the burst's minute."""
        self._owed = 0.0
        """What that minute has used above the budget."""
        self._last_minute: deque[float] = deque()

    def allow(self, asked_ratio: float, seconds: float) -> float:
        """Account for one step, and return the excess that it may have."""
        later_seconds = max(0.0, self._left_seconds - seconds)
        if self._is_free:
            allowed_ratio = (self._repayable_ratio * later_seconds - self._owed) / seconds
            self._is_free = asked_ratio <= allowed_ratio
        else:
            allowed_ratio = -max(0.0, self._owed) / max(self._left_seconds, seconds)
        excess_ratio = min(asked_ratio, allowed_ratio)

        self._owed += excess_ratio * seconds
        self._left_seconds = later_seconds
        passed_seconds = MINUTE_SECONDS - later_seconds
        if not later_seconds or self._owed <= -self._repayable_ratio * passed_seconds:
            # From here on, a minute that begins now is the hardest to keep.
            self._owed = 0.0
            self._left_seconds = MINUTE_SECONDS

        self._last_minute.append(excess_ratio)
        while len(self._last_minute) > round(MINUTE_SECONDS / seconds):
            self._last_minute.popleft()
        if not self._is_free and asked_ratio < -REPAYMENT_RATIO:
            self._is_free = fmean(self._last_minute) < -ROOM_RATIO
        return allowed_ratio

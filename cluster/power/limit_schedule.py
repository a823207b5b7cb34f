"""The watts that temporary limits allow a rack at a given time.

A *temporary limit* is a signed operator record that holds racks below their power budgets for a
time, for example at a utility's request. Its *level* is the watts that it allows at a moment. Its
*depth* is the fraction of its full reduction that applies: 0 is none, and 1 is all.

A limit applies in full during each of its *windows*. It may have a *ramp*, over which it deepens
before a window and recovers after it. Times are Unix seconds.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import field
from math import ceil, inf
from typing import NamedTuple

from cluster.base.structs import dataclass
from cluster.identity.limit_records import DAY_SECONDS, TemporaryLimit

_STEP_SECONDS = 10
"""Ramps move in steps, because a transfer waits for the last reduction to settle."""
_STEPS_MAX = 30
_CLOCK_BEHIND_SECONDS = 3600
"""A limit that starts when it is signed also applies on a node whose clock is this far behind."""


class Window(NamedTuple):
    """One occurrence of a limit, in Unix seconds, without its ramps."""

    start: int
    end: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RackLimit:
    """One rack's part of a temporary limit."""

    limit: TemporaryLimit
    watts: int
    """The rack's level while the limit applies in full."""
    step_seconds: float = 0.0
    """After a step of the wall clock, the limit also applies by a time that is this much later."""
    peak_watts: int | None = field(default=None, repr=False)
    """Of a limit on the mean that also bounds the caps, as a breaker's two ratings do."""

    def is_over(self, unix_seconds: float) -> bool:
        """Whether the limit has ended or was cancelled, and its ramp has passed."""
        terms = self.limit.terms
        cancelled = self.limit.cancelled_unix_seconds
        earlier = unix_seconds + min(0.0, self.step_seconds)
        return earlier > min(terms.end_unix_seconds, cancelled or inf) + terms.ramp_seconds

    def level_watts(self, budget_watts: int, since: float, until: float) -> int | None:
        """Return the lowest level in a time span; None if the limit has no effect in it."""
        depth = self._depth(since, until)
        if step := self.step_seconds:
            depth = max(depth, self._depth(since + step, until + step))
        if depth <= 0:
            return None
        ramp_steps = ceil(self.limit.terms.ramp_seconds / _STEP_SECONDS)
        steps = min(_STEPS_MAX, max(1, ramp_steps))
        full_reduction = max(0, budget_watts - self.watts)
        # The depth is rounded up to a whole step, so the level is never above the ramp.
        return budget_watts - full_reduction * ceil(depth * steps) // steps

    def _depth(self, since: float, until: float) -> float:
        """Return the largest fraction of the reduction that applies in a time span."""
        limit = self.limit
        ramp = self.limit.terms.ramp_seconds
        cancelled = inf if limit.cancelled_unix_seconds is None else limit.cancelled_unix_seconds
        if since > cancelled:
            if not ramp:
                return 0.0
            # Recover from the depth that the limit had reached when it was cancelled.
            return self._depth(cancelled, cancelled) - (since - cancelled) / ramp
        depth = 0.0
        for start, end in _windows_near(limit, since):
            if start <= limit.written_unix_seconds:
                start -= _CLOCK_BEHIND_SECONDS
            gap_seconds = max(start - min(until, cancelled), since - end)
            if gap_seconds <= 0:  # the time span overlaps the window
                depth = 1.0
            elif ramp:
                depth = max(depth, 1 - gap_seconds / ramp)
        return depth


def _windows_near(limit: TemporaryLimit, time: float) -> Iterator[Window]:
    """Yield each period's last occurrence that starts by `time`, and its next."""
    for start, seconds, days in limit.terms.periods:
        latest = min(max(0, int(time - start) // DAY_SECONDS), days - 1)
        for day in range(latest, min(latest + 2, days)):
            yield Window(start + day * DAY_SECONDS, start + day * DAY_SECONDS + seconds)


def current_window(limit: TemporaryLimit, time: float) -> Window | None:
    """Return the first occurrence whose recovery has not finished; None if there is none.

    A cancellation ends the occurrence under way, and removes those that have not started.
    """
    cancelled = limit.cancelled_unix_seconds
    windows = []
    for start, end in _windows_near(limit, time if cancelled is None else min(time, cancelled)):
        if cancelled is None or start <= cancelled:
            windows.append(Window(start, end if cancelled is None else min(end, cancelled)))
    ramp = limit.terms.ramp_seconds
    return min((window for window in windows if time <= window.end + ramp), default=None)


def last_window(limit: TemporaryLimit) -> Window:
    """Return the last occurrence; the first if the limit was cancelled before it."""
    cancelled = limit.cancelled_unix_seconds
    time = limit.terms.end_unix_seconds if cancelled is None else cancelled
    windows = sorted(_windows_near(limit, time))
    begun = [Window(start, min(end, time)) for start, end in windows if start <= time]
    return begun[-1] if begun else windows[0]


def rack_limits(limits: Iterable[TemporaryLimit], rack: str) -> tuple[RackLimit, ...]:
    """Select the limits that name a rack."""
    return tuple(
        RackLimit(limit=limit, watts=watts)
        for limit in limits
        for name, watts in limit.terms.rack_watts
        if name == rack
    )


def is_held_as_mean(
    limits: Iterable[RackLimit], budget_watts: int, since: float, until: float
) -> bool:
    """Whether no limit on the caps has an effect in a time span. Otherwise all bound the caps."""
    strict = (rack_limit for rack_limit in limits if not rack_limit.limit.terms.is_mean)
    return not levels(strict, budget_watts, since, until)


def cap_levels(
    limits: Sequence[RackLimit], budget_watts: int, since: float, until: float
) -> dict[str, int]:
    """Return what each limit allows the caps to total in a time span, by ID."""
    by_id = levels(limits, budget_watts, since, until)
    if not is_held_as_mean(limits, budget_watts, since, until):
        return by_id
    return {
        rack_limit.limit.id: rack_limit.peak_watts
        for rack_limit in limits
        if rack_limit.peak_watts is not None and rack_limit.limit.id in by_id
    }


def levels(
    limits: Iterable[RackLimit], budget_watts: int, since: float, until: float
) -> dict[str, int]:
    """Return the lowest level of each limit that has an effect in a time span, by ID."""
    found = (
        (rack_limit.limit.id, rack_limit.level_watts(budget_watts, since, until))
        for rack_limit in limits
    )
    return {limit_id: watts for limit_id, watts in found if watts is not None}

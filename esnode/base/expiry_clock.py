"""Decides when stored data is old, without trusting the wall clock.

Stored data has wall-clock timestamps, so a clock that jumps ahead would make all of it look
expired. This clock therefore counts *running time*: the seconds for which the agent has run. A
*period* is a stretch in which the *offset* (wall time minus running time) stays the same. A clock
step or downtime starts a new period.

Data ages only while the agent runs, as measured by the monotonic clock. A wrong wall clock, a step
or downtime can therefore delay expiry, but never hasten it.
"""

import msgspec

# A larger change of the offset starts a new period.
_STEP_SECONDS = 2.0
_PERIODS_MAX = 64


class ExpiryState(msgspec.Struct):
    """What the clock remembers. Field names are stored."""

    running_seconds: float = 0.0
    periods: list[tuple[float, float]] = []
    """(running time at its start, wall time less running time) for each period without a step."""


class ExpiryClock:
    """Running time, and what the wall clock showed during it. `StoredExpiryClock` persists it."""

    def __init__(self, state: ExpiryState | None = None) -> None:
        self._state = state or ExpiryState()
        self._monotonic_seconds: float | None = None

    def advance(self, monotonic_seconds: float, unix_seconds: float) -> float:
        """Record both clocks, and return the seconds by which data has aged since the last call."""
        state = self._state
        before = self._monotonic_seconds
        elapsed = 0.0 if before is None else max(0.0, monotonic_seconds - before)
        self._monotonic_seconds = monotonic_seconds
        state.running_seconds += elapsed
        offset = unix_seconds - state.running_seconds
        if not state.periods or abs(offset - _latest_offset(state)) > _STEP_SECONDS:
            state.periods.append((state.running_seconds, offset))
            _merge_closest(state.periods)
        return elapsed

    def cutoff_unix_seconds(self, retention_seconds: float) -> float:
        """Return the timestamp below which data has expired. Call `advance` first.

        This is the lowest wall time of the last `retention_seconds` of running time, so all data
        from that time is kept, whatever timestamp it got.
        """
        since = self._state.running_seconds - retention_seconds
        cutoff = self._state.running_seconds + _latest_offset(self._state) - retention_seconds
        for index, (start, offset) in reversed(list(enumerate(self._state.periods))):
            # The first period also stands for the time before the clock began to record.
            earliest = max(start, since) if index else since
            cutoff = min(cutoff, earliest + offset)
            if start <= since:
                break
        return cutoff


def _latest_offset(state: ExpiryState) -> float:
    _, offset = state.periods[-1]
    return offset


def _merge_closest(periods: list[tuple[float, float]]) -> None:
    """Bound the list by merging two past periods. The lower offset can only delay expiry."""
    if len(periods) <= _PERIODS_MAX:
        return
    offsets = [offset for _, offset in periods]
    first = min(range(len(periods) - 2), key=lambda index: abs(offsets[index] - offsets[index + 1]))
    start, _ = periods[first]
    periods[first : first + 2] = [(start, min(offsets[first], offsets[first + 1]))]

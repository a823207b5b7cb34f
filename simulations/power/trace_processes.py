"""Infers from a demand trace when each GPU has a process."""

from bisect import bisect_right

from esnode.drivers.simulated.demand_traces import DemandTrace

_UNUSED_WATTS_MAX = 77
"""An unused H100 draws about 70 W, and one with an idle process about 120 W."""
LOADING_SECONDS = 5.0
"""A process opens its GPU this long before it draws power."""


class TraceProcesses:
    """The lifetimes of the processes of one trace."""

    def __init__(self, trace: DemandTrace, loading_seconds: float = LOADING_SECONDS) -> None:
        self._loading_seconds = loading_seconds
        self._step_seconds = trace.step_seconds
        elapsed = [seconds - trace.seconds[0] for seconds in trace.seconds]
        self._used_seconds = [
            [at for at, watts in zip(elapsed, column, strict=True) if watts > _UNUSED_WATTS_MAX]
            for column in zip(*trace.rows, strict=True)
        ]

    def is_running(self, column: int, elapsed_seconds: float) -> bool:
        """Whether a GPU has a process this long after the first row."""
        used = self._used_seconds[column]
        upcoming = bisect_right(used, elapsed_seconds - self._step_seconds)
        return upcoming < len(used) and used[upcoming] - elapsed_seconds <= self._loading_seconds

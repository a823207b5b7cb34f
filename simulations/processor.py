"""A CPU shared by several nodes, so that one node's work delays the others."""

import heapq


class Processor:
    """Assigns work to the earliest available core."""

    def __init__(self, cores_count: int) -> None:
        self._free_seconds = [0.0] * cores_count

    def work(self, begin_seconds: float, seconds: float) -> float:
        """Schedule work no earlier than `begin_seconds` and return its completion time."""
        end = max(begin_seconds, self._free_seconds[0]) + seconds
        heapq.heapreplace(self._free_seconds, end)
        return end

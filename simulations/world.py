"""Deterministic discrete-event scheduler. Simultaneous events run in scheduling order."""

import hashlib
import heapq
import random
from collections.abc import Callable

_Event = tuple[float, int, Callable[..., None], tuple[object, ...]]


class World:
    """The virtual clock, random streams and trace of one run."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.now = 0.0
        self._heap: list[_Event] = []
        self._events_total = 0
        self._trace = hashlib.blake2b(digest_size=16)

    @property
    def trace_digest(self) -> str:
        """A hash of all traced messages and decisions; equal for identical runs."""
        return self._trace.hexdigest()

    def chance(self, concern: str) -> random.Random:
        """Return an independent random stream named `concern`."""
        return random.Random(f"{concern} {self.seed}")

    def at(self, when: float, action: Callable[..., None], *given: object) -> None:
        """Schedule an action at `when`, or now if that is in the past."""
        self._events_total += 1
        heapq.heappush(self._heap, (max(when, self.now), self._events_total, action, given))

    def after(self, seconds: float, action: Callable[..., None], *given: object) -> None:
        """Schedule an action after a delay."""
        self.at(self.now + seconds, action, *given)

    def run_until(self, when: float, until: Callable[[], bool] | None = None) -> bool:
        """Run events up to `when`; stop early and return True once `until` holds."""
        heap = self._heap
        while heap and heap[0][0] <= when:
            self.now, _, action, given = heapq.heappop(heap)
            action(*given)
            if until is not None and until():
                return True
        self.now = when
        return until is not None and until()

    def trace(self, data: bytes) -> None:
        """Add sent bytes to the trace digest."""
        self._trace.update(data)

    def note(self, *words: object) -> None:
        """Add a timestamped decision to the trace digest."""
        self._trace.update(repr((round(self.now, 9), *words)).encode())

"""Schedules periodic operator log syncs, which repair partitions and disk rollbacks.

After local data loss a sync starts immediately, because a revocation may have been lost.
"""

import math
import random

_PACE_SECONDS = 20.0
_PACE_AFTER_LOSS_SECONDS = 1.0
"""Applies until a sync succeeds."""


class LogSyncTimer:
    """The timer for operator log syncs."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.has_lost_papers = False
        """Set before `start` if records were lost on disk; cleared by a successful sync."""
        self.due_seconds = math.inf

    def start(self, now: float) -> None:
        """Schedule the first sync."""
        wait_seconds = _PACE_SECONDS * self._rng.random()
        self.due_seconds = now if self.has_lost_papers else now + wait_seconds

    def take_turn(self, now: float) -> bool:
        """Return whether a sync is due and, if so, schedule the next."""
        if now < self.due_seconds:
            return False
        self._wait(now)
        return True

    def hear_answer(self, now: float) -> None:
        """Record a successful sync. Every sync includes missing operator records."""
        self.has_lost_papers = False
        self._wait(now)

    def _wait(self, now: float) -> None:
        pace_seconds = _PACE_AFTER_LOSS_SECONDS if self.has_lost_papers else _PACE_SECONDS
        # Wide jitter desynchronizes nodes that joined together.
        self.due_seconds = now + pace_seconds * (0.5 + self._rng.random())

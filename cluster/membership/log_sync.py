"""When a node compares the operators' log with some member's. Pure.

Its own file because there are two paces: now and then for ever, since cuts heal and disks are set
back, and at once where this node's own disk has lost papers, since a revocation may be among them.
It must not know how papers are compared.
"""

import math
import random

_PACE_SECONDS = 20.0
_PACE_AFTER_LOSS_SECONDS = 1.0
"""Until somebody has answered."""


class Comparing:
    """The turns of one node."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.has_lost_papers = False
        """Whether papers were lost on disk, and nobody has answered since; to be set before the
        start."""
        self.due_seconds = math.inf

    def start(self, now: float) -> None:
        """Begin."""
        wait_seconds = _PACE_SECONDS * self._rng.random()
        self.due_seconds = now if self.has_lost_papers else now + wait_seconds

    def take_turn(self, now: float) -> bool:
        """Whether to ask a member now; the next turn is later."""
        if now < self.due_seconds:
            return False
        self._wait(now)
        return True

    def hear_answer(self, now: float) -> None:
        """A member has told what this node lacked; whatever was asked, that is part of it."""
        self.has_lost_papers = False
        self._wait(now)

    def _wait(self, now: float) -> None:
        pace_seconds = _PACE_AFTER_LOSS_SECONDS if self.has_lost_papers else _PACE_SECONDS
        # Spread wide: those who joined together were answered together.
        self.due_seconds = now + pace_seconds * (0.5 + self._rng.random())

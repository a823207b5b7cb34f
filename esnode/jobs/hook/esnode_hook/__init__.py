"""Counts steps, and saves and resumes training, inside the user's process.

This package runs in the user's Python, 3.9 or later. It imports only the standard library, and
its own modules only by relative name.
"""

from __future__ import annotations

TYPE_CHECKING = False  # importing `typing` would slow the start of every Python of the job
if TYPE_CHECKING:
    from collections.abc import Callable


def checkpoint_if_requested(step: int, save: Callable[[], object]) -> None:
    """For a plain training loop: call `save` if a checkpoint is requested, and exit if asked to.

    Call this on every rank, before each step. `step` is the number of completed steps.
    """
    from . import plain_loop

    plain_loop.before_step(step, save)

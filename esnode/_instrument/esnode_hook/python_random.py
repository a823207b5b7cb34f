"""Notices whether a script draws from Python's `random` before anything has seeded it."""

from __future__ import annotations

import sys

CAVEAT = (
    "the script uses `random` without `random.seed()`, and starts over if that changes its data"
)

_states: list[object] = []
"""The generator's state at its import, and just before it was first seeded."""


def patch(module: object) -> None:
    """Wrap `random.seed`, which Trainer calls before the hook sees the training."""
    functions = vars(module)
    original = functions["seed"]
    _states[:] = [functions["getstate"]()]

    def seed(*arguments: object, **keywords: object) -> None:
        if len(_states) == 1:
            _states.append(functions["getstate"]())
        original(*arguments, **keywords)

    functions["seed"] = seed
    seed.__module__, seed.__qualname__ = "random", "seed"  # for pickle, as a `worker_init_fn`


def was_used_unseeded() -> bool:
    """Return whether the next attempt would draw other numbers."""
    return bool(_states) and _states[0] != [*_states, sys.modules["random"].getstate()][1]

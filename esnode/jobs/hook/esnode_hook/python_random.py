"""Notices whether a script draws from Python's `random` before anything has seeded it.

Draws during the import of an installed package do not count: importing `rich` alone makes one.
The script's own modules may shuffle data when they are imported, so their draws count.
"""

from __future__ import annotations

import sys

CAVEAT = (
    "the script uses `random` without `random.seed()`, and starts over if that changes its data"
)


class _Watch:
    state: object = None
    """The generator's state after the last draw that does not count; None once it is seeded."""
    was_used = False


def patch(module: object) -> None:
    """Wrap `seed`, which Trainer calls before the hook sees the training, and `setstate`."""
    functions = vars(module)
    original_seed, original_setstate = functions["seed"], functions["setstate"]
    _Watch.state, _Watch.was_used = functions["getstate"](), False

    def seed(*arguments: object, **keywords: object) -> None:
        was_used_unseeded()
        _Watch.state = None
        original_seed(*arguments, **keywords)

    def setstate(state: object) -> None:
        was_used_unseeded()
        original_setstate(state)  # a resume does this, and draws nothing
        ignore_draws()

    for wrapper in (seed, setstate):
        functions[wrapper.__name__] = wrapper
        # For pickle, as a `worker_init_fn`.
        wrapper.__module__, wrapper.__qualname__ = "random", wrapper.__name__


def was_used_unseeded() -> bool:
    """Return whether the next attempt would draw other numbers."""
    if _Watch.state is not None and _Watch.state != sys.modules["random"].getstate():
        _Watch.was_used = True
    return _Watch.was_used


def ignore_draws() -> None:
    """Forget the draws since the last call of `was_used_unseeded`."""
    if _Watch.state is not None:
        _Watch.state = sys.modules["random"].getstate()

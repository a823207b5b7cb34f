"""Reads from Trainer and Lightning how far training has come, and where it ends."""

from __future__ import annotations

import functools
import math
import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

_calls: list[Callable[[], tuple[float, float]]] = []
"""For each running training call, a function that returns its step and its last step."""
_ended: list[tuple[float, dict[str, int]]] = []
"""At most one entry: the monotonic time at which the latest call returned, and its progress."""


def patch(module: Any) -> None:
    """Follow the training calls of the class `Trainer` in either framework's module."""
    if module.__name__.startswith("transformers"):
        _follow(module.Trainer, "train", _huggingface_progress)
    elif hasattr(module.Trainer, "_run_stage"):  # unlike `fit()`, it runs inside spawned ranks
        _follow(module.Trainer, "_run_stage", _lightning_progress)


def progress(stepped_at_seconds: float) -> dict[str, int]:
    """Return the fields of a step report that the framework knows.

    A call's final progress holds until the next step, so that its end does not look like a stall.
    """
    for ended_at_seconds, final in _ended:
        if ended_at_seconds >= stepped_at_seconds:
            return final
    return _running_progress()


def _running_progress() -> dict[str, int]:
    try:
        step, last_step = _calls[0]()
        if 0 < last_step < math.inf:
            return {"step": int(step), "last_step": math.ceil(last_step)}
        return {"step": int(step)}
    except Exception:  # no call is running, or this version has other attributes
        return {}


def _follow(owner: type, name: str, read: Callable[[Any], tuple[float, float]]) -> None:
    original = getattr(owner, name)

    @functools.wraps(original)
    def method(self: Any, *arguments: Any, **keywords: Any) -> Any:
        call = functools.partial(read, self)
        _calls.append(call)
        try:
            return original(self, *arguments, **keywords)
        finally:
            _ended[:] = [(time.monotonic(), _running_progress())]
            _calls.remove(call)

    setattr(owner, name, method)


def _huggingface_progress(trainer: Any) -> tuple[float, float]:
    return trainer.state.global_step, trainer.state.max_steps


def _lightning_progress(trainer: Any) -> tuple[float, float]:
    """`estimated_stepping_batches` is avoided, because it can load data."""
    step = trainer.fit_loop.epoch_loop._batches_that_stepped
    last_step = math.inf
    if trainer.max_steps > 0:  # Lightning counts each optimizer towards this limit
        optimizers_count = max(1, trainer.global_step // max(1, step))
        last_step = trainer.max_steps / min(optimizers_count, len(trainer.optimizers))
    batches = trainer.num_training_batches
    if (trainer.max_epochs or 0) > 0 and batches < math.inf:
        steps_per_epoch = math.ceil(batches / trainer.accumulate_grad_batches)
        last_step = min(last_step, trainer.max_epochs * steps_per_epoch)
    return step, last_step

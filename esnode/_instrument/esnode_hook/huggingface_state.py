"""Reads and repairs the state of a `transformers.Trainer` around a save or a resume."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .patching import replaced

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

_LAST_FILE = "trainer_state.json"
"""Trainer writes this file of a checkpoint last."""


def without_epochs(trainer: Any) -> AbstractContextManager[None]:
    """Make `train()` load its checkpoint and return.

    Trainer would otherwise run one more step after `max_steps`, or ignore an early stop.
    """
    original = trainer.set_initial_training_values

    def initial_values(*arguments: Any, **keywords: Any) -> tuple[Any, ...]:
        _epochs_count, *others = original(*arguments, **keywords)
        return (0, *others)

    return replaced(trainer, set_initial_training_values=initial_values)


def is_finished(trainer: Any) -> bool:
    """Return whether training has ended for good, and not for a signal or a time limit."""
    if trainer.state.global_step >= trainer.state.max_steps:
        return True
    return not trainer.control.should_training_stop or any(
        callback.early_stopping_patience_counter >= callback.early_stopping_patience
        for callback in trainer.callback_handler.callbacks
        if hasattr(callback, "early_stopping_patience_counter")
    )


def complete_resume(trainer: Any) -> None:
    """Restore what Trainer's resume leaves out, or takes from the previous node."""
    state = trainer.state
    if not trainer.args.restore_callback_states_from_checkpoint:
        for callback in trainer.callback_handler.callbacks:
            stored = state.stateful_callbacks.get(type(callback).__name__)
            if isinstance(stored, dict):
                vars(callback).update(stored.get("attributes", {}))
    best_step = getattr(state, "best_global_step", None)
    if best_step and not os.path.isdir(state.best_model_checkpoint or ""):
        best = os.path.join(trainer.args.output_dir, f"checkpoint-{best_step}")
        state.best_model_checkpoint = best if os.path.isdir(best) else None


def avoid_partial(chosen: Any, output_dir: str) -> Any:
    """Return the script's choice of checkpoint, unless a kill cut that checkpoint short."""
    folders = [
        folder
        for folder in Path(output_dir).glob("checkpoint-*")
        if re.fullmatch(r"checkpoint-[0-9]+", folder.name)
    ]
    folders.sort(key=lambda folder: int(folder.name.partition("-")[2]), reverse=True)
    if not folders or (folders[0] / _LAST_FILE).is_file():
        return chosen
    if chosen is not True and os.path.realpath(chosen) != os.path.realpath(folders[0]):
        return chosen
    return next((str(folder) for folder in folders if (folder / _LAST_FILE).is_file()), None)


def flush_logs(trainer: Any) -> None:
    """Write buffered TensorBoard events."""
    for callback in trainer.callback_handler.callbacks:
        writer = getattr(callback, "tb_writer", None)
        if writer is not None:
            writer.flush()

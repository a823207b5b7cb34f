"""Reads and repairs the state of a `transformers.Trainer` around a save or a resume.

The training hook stops a job and resumes it later, and the result should equal that of an
undisturbed run. Trainer's own checkpoint and resume fall short of that in several ways, which this
module corrects by wrapping Trainer's private methods. A *stream* is a data set without a length,
and a *pass* is one epoch over it. An *attempt* is one start of the job.
"""

from __future__ import annotations

import contextlib
import functools
import os
import pickle
import random
import re
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .patching import replaced
from .plain_data import tensor_summary

if TYPE_CHECKING:
    from collections.abc import Iterator
    from contextlib import AbstractContextManager

    from .ranks import Ranks

_LAST_FILE = "trainer_state.json"
"""Trainer writes this file of a checkpoint last."""


class Progress:
    """The loss sums and the position in a stream, which Trainer's checkpoint leaves out."""

    def __init__(self, trainer: Any, ranks: Ranks) -> None:
        self._trainer = trainer
        self._ranks = ranks
        self._saved: dict[str, Any] = {}
        self._loss: Any = None
        """The tensor in which Trainer sums the loss between two logs."""
        self._missing_loss = 0.0
        """The saved loss sum, until `_log` can add it, in versions without `_tr_loss`."""
        self._began = time.monotonic()
        self._epoch = -1
        self._epoch_first_step = 0

    @contextlib.contextmanager
    def following(self, saved: dict[str, Any] | None) -> Iterator[None]:
        """Follow one call of `train()`, which resumes with these details."""
        trainer = self._trainer
        self._saved = saved or {}
        self._began -= self._saved.get("seconds", 0.0)
        wrappers: dict[str, Any] = {"_maybe_log_save_evaluate": self._log}
        if self._saved:
            wrappers.update(_init_training_state=self._position, _finalize_training=self._finalize)
        methods = {
            name: functools.partial(wrapper, getattr(trainer, name))
            for name, wrapper in wrappers.items()
            if hasattr(trainer, name)  # older versions have one long method
        }
        with replaced(trainer, **methods):
            yield

    @property
    def is_past_first_pass(self) -> bool:
        """Whether an older Trainer resumes a stream, and would skip more than its first pass."""
        trainer = self._trainer
        return (
            bool(self._saved.get("epoch"))
            and not hasattr(trainer, "_init_training_state")
            and not hasattr(trainer.train_dataset, "__len__")
        )

    @contextlib.contextmanager
    def skipping_within_pass(self, module: Any, checkpoint: str) -> Iterator[None]:
        """Do what `_position` does, for the versions that lack the method which it wraps."""
        trainer = self._trainer
        skip_first_batches, load_generators = module.skip_first_batches, trainer._load_rng_state

        def skip(loader: Any, _count: int) -> Any:
            steps = trainer.state.global_step - self._saved["epoch_first_step"]
            if steps == 0:  # the pass had not begun, so it must draw from the saved generators
                load_generators(checkpoint)
                vars(trainer)["_load_rng_state"] = lambda _: None
            return skip_first_batches(loader, steps * trainer.args.gradient_accumulation_steps)

        with (
            replaced(module, skip_first_batches=skip),
            replaced(trainer, _load_rng_state=load_generators),
        ):
            yield

    def details(self) -> dict[str, Any]:
        """Return the state to save. Called on all ranks."""
        trainer = self._trainer
        return {
            "losses": self._ranks.gather(0.0 if self._loss is None else self._loss.item()),
            "total_loss": trainer._total_loss_scalar,
            "logged_step": trainer._globalstep_last_logged,
            "seconds": time.monotonic() - self._began,
            "epoch": self._epoch,
            "epoch_first_step": self._epoch_first_step,
        }

    def restore(self) -> None:
        """Put the saved loss sums back into the trainer. Call this when training begins."""
        trainer, saved = self._trainer, self._saved
        if not saved:
            return
        trainer._total_loss_scalar = saved["total_loss"]
        trainer._globalstep_last_logged = saved["logged_step"]
        if hasattr(trainer, "_initial_global_step"):
            trainer._initial_global_step = 0
        if hasattr(trainer, "_tr_loss"):
            trainer._tr_loss += saved["losses"][self._ranks.rank]
        else:
            self._missing_loss = saved["losses"][self._ranks.rank]

    def begin_epoch(self) -> None:
        """Count the passes over the data."""
        if self._epoch < 0 and self._saved:
            self._epoch = self._saved["epoch"]
            self._epoch_first_step = self._saved["epoch_first_step"]
        else:
            self._epoch += 1
            self._epoch_first_step = self._trainer.state.global_step

    def _log(self, original: Any, loss: Any, *arguments: Any, **keywords: Any) -> Any:
        """Wrap `_maybe_log_save_evaluate`, which is passed the tensor with the loss sum."""
        if self._missing_loss:
            loss += self._missing_loss
            self._missing_loss = 0.0
        self._loss = loss
        return original(loss, *arguments, **keywords)

    def _position(self, original: Any, *arguments: Any, **keywords: Any) -> Any:
        """Wrap `_init_training_state`, which returns the epoch and the number of batches to skip.

        For a stream, Trainer would skip all trained batches within the first pass. Return the saved
        pass, and only the batches that were trained in that pass.
        """
        position = original(*arguments, **keywords)
        trainer = self._trainer
        if hasattr(trainer.train_dataset, "__len__") or trainer.args.ignore_data_skip:
            return position
        steps = trainer.state.global_step - self._saved["epoch_first_step"]
        return self._saved["epoch"], steps * trainer.args.gradient_accumulation_steps

    def _finalize(self, original: Any, trial: Any, samples_count: int, start_time: float) -> Any:
        """Wrap `_finalize_training`, to move its start time back by the earlier attempts' duration.

        The speed that Trainer reports counts the steps of all attempts, so it must count their time
        too.
        """
        return original(trial, samples_count, start_time - self._saved["seconds"])


def without_first_evaluation(trainer: Any) -> AbstractContextManager[None]:
    """Keep `eval_on_start` from evaluating again after a resume."""
    original = trainer._evaluate

    def evaluate(*arguments: Any, **keywords: Any) -> Any:
        return None if keywords.get("skip_scheduler") else original(*arguments, **keywords)

    return replaced(trainer, _evaluate=evaluate)


def only_loading(trainer: Any) -> AbstractContextManager[None]:
    """Make `train()` load its checkpoint and return.

    Trainer would otherwise run one more step after `max_steps`, or ignore an early stop. It would
    also load and delete checkpoints in its output folder, which a later call may have written.
    """
    original = trainer.set_initial_training_values
    log = trainer.log

    def initial_values(*arguments: Any, **keywords: Any) -> tuple[Any, ...]:
        _epochs_count, *others = original(*arguments, **keywords)
        return (0, *others)

    def log_once(logs: dict[str, Any], *arguments: Any, **keywords: Any) -> None:
        history = trainer.state.log_history
        if not (history and "train_runtime" in history[-1]):
            log(logs, *arguments, **keywords)

    return replaced(
        trainer,
        set_initial_training_values=initial_values,
        log=log_once,
        _load_best_model=lambda: None,
        _get_output_dir=lambda trial=None: os.devnull,
    )


def is_finished(trainer: Any) -> bool:
    """Return whether training has ended for good, and not for a signal or a time limit."""
    if trainer.state.global_step >= trainer.state.max_steps:
        return True
    return not trainer.control.should_training_stop or any(
        callback.early_stopping_patience_counter >= callback.early_stopping_patience
        for callback in trainer.callback_handler.callbacks
        if hasattr(callback, "early_stopping_patience_counter")
    )


def restore_callbacks(trainer: Any) -> None:
    """Restore the callbacks' state, such as the patience of early stopping, if Trainer has not."""
    state = trainer.state
    if not trainer.args.restore_callback_states_from_checkpoint:
        for callback in trainer.callback_handler.callbacks:
            stored = state.stateful_callbacks.get(type(callback).__name__)
            if isinstance(stored, dict):
                vars(callback).update(stored.get("attributes", {}))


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
    # `True` tells Trainer to take the newest checkpoint.
    if chosen is not True and os.path.realpath(chosen) != os.path.realpath(folders[0]):
        return chosen
    return next((str(folder) for folder in folders if (folder / _LAST_FILE).is_file()), None)


def generator_states(*, after_new_pass: bool = False) -> bytes:
    """Return the positions of the global generators, now or once a loader has drawn its seed."""
    torch = sys.modules["torch"]
    generator = torch.default_generator
    if after_new_pass:
        generator = torch.Generator().set_state(generator.get_state())
        torch.empty((), dtype=torch.int64, device="cpu").random_(generator=generator)
    numpy_state = sys.modules["numpy"].random.get_state(legacy=False)
    return pickle.dumps([hash(random.getstate()), numpy_state, generator.get_state().numpy()])


def group_settings(trainer: Any) -> list[tuple[dict[str, Any], dict[str, Any]]]:
    """Return each parameter group of the optimizer, with a copy of its settings."""
    groups = getattr(trainer.optimizer, "param_groups", ())
    return [(group, {key: group[key] for key in group if key != "params"}) for group in groups]


def update_marks(trainer: Any) -> list[Any]:
    """Return values that change with the weights and with the optimizer's settings."""
    settings = [repr(values) for _, values in group_settings(trainer)]
    return [settings, *(tensor_summary(weight, 64) for weight in trainer.model.parameters())]


def flush_logs(trainer: Any) -> None:
    """Write buffered TensorBoard events."""
    for callback in trainer.callback_handler.callbacks:
        writer = getattr(callback, "tb_writer", None)
        if writer is not None:
            writer.flush()


def limit_of_older_trainer(trainer: Any, loader: Any) -> str:
    """Name a feature of the training that older versions resume wrongly; empty if it has none."""
    if hasattr(trainer, "_init_training_state"):
        return ""
    if trainer.args.world_size > 1 and trainer.args.device.type == "cpu":
        return "several CPU ranks"
    if not sys.modules["transformers.trainer"].has_length(loader):
        return "a stream with `set_epoch()`" if hasattr(trainer.train_dataset, "set_epoch") else ""
    if len(loader) % trainer.args.gradient_accumulation_steps:
        return "gradient accumulation that does not divide the epoch"
    return ""

"""Attaches the hook to Lightning's `Trainer.fit`.

The hook wraps methods that run inside each rank, because the `ddp_spawn` strategy starts its
ranks within `fit()`. It adds no callback, so nothing of it is pickled or checkpointed.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .call_matching import identify
from .formats import EXIT_CODE
from .leaving import leave
from .lightning_data import continue_epoch
from .messages import describe
from .patching import missing_attribute, model_structure, replaced, version_problem
from .responder import Responder, report_unsupported
from .settings import read_settings
from .training_call import TrainingCall

if TYPE_CHECKING:
    from collections.abc import Callable

    from .settings import Settings

_OLDEST_VERSION = (2, 2)
_NEWEST_MAJOR_VERSION = 2
_REQUIRED = (
    "Trainer._run",
    "Trainer._run_stage",
    "Trainer.save_checkpoint",
    "_CheckpointConnector._restore_modules_and_callbacks",
    "_TrainingEpochLoop.advance",
)

_fits: dict[int, _Fit] = {}
"""The running calls of `fit()`, by the id of their trainer."""


def patch(module: Any) -> None:
    """Wrap methods of the classes in the module `<package>.trainer.trainer`."""
    package = module.__name__.partition(".")[0]
    version = _version(package)
    framework = f"{package} {version}"
    problem = version_problem(package, version, _OLDEST_VERSION, _NEWEST_MAJOR_VERSION)
    missing = missing_attribute(module, _REQUIRED)
    if problem is None and missing is not None:
        problem = f"{framework} lacks {missing}"
    _wrap(module.Trainer, "fit", functools.partial(_fit, framework, problem))
    if problem is not None:
        return
    _wrap(module.Trainer, "_run", _run)
    _wrap(module.Trainer, "_run_stage", _run_stage)
    _wrap(module.Trainer, "save_checkpoint", _save_checkpoint)
    _wrap(module._TrainingEpochLoop, "advance", _advance)
    restore = functools.partial(_restore, framework)
    _wrap(module._CheckpointConnector, "_restore_modules_and_callbacks", restore)


def _version(package: str) -> str:
    """Return the version of a package that is still being imported."""
    version = getattr(sys.modules[package], "__version__", None)
    return version if isinstance(version, str) else "unknown"


def _wrap(owner: type, name: str, wrapper: Callable[..., Any]) -> None:
    original = getattr(owner, name)

    @functools.wraps(original)
    def method(self: Any, *arguments: Any, **keywords: Any) -> Any:
        return wrapper(original, self, arguments, keywords)

    setattr(owner, name, method)


def _fit(
    framework: str, problem: str | None, original: Any, trainer: Any, arguments: Any, keywords: Any
) -> Any:
    settings = read_settings()
    if settings is not None and problem is not None:
        report_unsupported(settings, framework, problem)
    try:
        return original(trainer, *arguments, **keywords)
    except Exception as error:
        is_spawned_exit = type(error).__name__ == "ProcessExitedException"
        exit_code = getattr(error, "exit_code", None)
        if settings is not None and is_spawned_exit and exit_code == EXIT_CODE:
            leave()
        raise


def _run(original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    is_nested = id(trainer) in _fits  # a callback validates or tests during `fit()`
    try:
        return original(trainer, *arguments, **keywords)
    finally:
        if not is_nested and id(trainer) in _fits:
            _fits.pop(id(trainer)).call.responder.close()


def _restore(framework: str, original: Any, connector: Any, arguments: Any, keywords: Any) -> Any:
    """Choose the checkpoint. This is the first moment at which the ranks are connected."""
    trainer = connector.trainer
    settings = read_settings()
    if settings is None or trainer.state.fn != "fit" or id(trainer) in _fits:
        return original(connector, *arguments, **keywords)
    try:
        bound = inspect.signature(original).bind(connector, *arguments, **keywords)
        fit = _fits[id(trainer)] = _Fit(trainer, settings, framework)
        fit.choose_checkpoint(bound)
    except Exception as error:
        report_unsupported(settings, framework, describe(error))
        return original(connector, *arguments, **keywords)
    return original(*bound.args, **bound.kwargs)


def _run_stage(original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    fit = _fits.get(id(trainer))
    if fit is None or fit.is_training:
        return original(trainer, *arguments, **keywords)
    with fit.call.responder.guard():
        fit.start()
    result = original(trainer, *arguments, **keywords)
    with fit.call.responder.guard():
        fit.finish()
    return result


def _advance(original: Any, loop: Any, arguments: Any, keywords: Any) -> Any:
    fit = _fits.get(id(loop.trainer))
    if fit is not None and fit.is_training:
        with fit.call.responder.guard():
            fit.before_batch()
    return original(loop, *arguments, **keywords)


def _save_checkpoint(original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    result = original(trainer, *arguments, **keywords)
    fit = _fits.get(id(trainer))
    if fit is not None and fit.is_training and not fit.is_saving:
        with fit.call.responder.guard():
            given = inspect.signature(original).bind(trainer, *arguments, **keywords).arguments
            if not given.get("weights_only"):
                fit.script_saved(str(given["filepath"]))
    return result


class _Fit:
    """One call of `fit()`, in one rank."""

    def __init__(self, trainer: Any, settings: Settings, framework: str) -> None:
        self._trainer = trainer
        self._has_checkpoint = False
        self._first_step = 0
        self._polled_step: int | None = None
        self.is_training = False
        """False while a tuner runs the training loop, before the real training."""
        self.is_saving = False
        stable = ["lightning", trainer.max_steps, trainer.max_epochs]
        structure = model_structure(trainer.lightning_module)
        identity = identify([*stable, *structure], [os.path.normpath(trainer.default_root_dir)])
        responder = Responder(settings, framework, trainer.world_size)
        responder.before_exit = self._flush_logs
        self.call = TrainingCall(responder, self._write)
        self.call.prepare(identity)

    def choose_checkpoint(self, bound: inspect.BoundArguments) -> None:
        """Replace the script's checkpoint by the call's own, if it has one."""
        if self.call.resume_path is not None:
            bound.arguments["checkpoint_path"] = str(self.call.resume_path)
            if "weights_only" in bound.signature.parameters:
                # The job wrote the file, and its hyperparameters may be objects of any class.
                bound.arguments["weights_only"] = False
        self._has_checkpoint = bool(bound.arguments.get("checkpoint_path"))

    def start(self) -> None:
        """Begin training, after Lightning has restored its loops."""
        self.is_training = True
        self._first_step = self._trainer.global_step
        if self.call.plan.is_finished:
            self._trainer.should_stop = True
        self.call.start(self._first_step, has_resumed=self._has_checkpoint)

    def before_batch(self) -> None:
        """Answer a request, unless gradients have accumulated, which no checkpoint holds."""
        step = self._trainer.global_step
        if step == self._polled_step:
            return
        is_restarting = self._polled_step is None and self._trainer.fit_loop.epoch_loop.restarting
        self._polled_step = step
        if is_restarting and self.call.resume_path is not None:
            continue_epoch(self._trainer)
        self.call.has_unsaved_work = step > self._first_step
        self.call.between_steps(step)

    def script_saved(self, path: str) -> None:
        """Record a checkpoint of the script, if it is local and complete."""
        if "://" not in path and self._asynchronous_writer() is None:
            self.call.script_saved(Path(path), self._trainer.global_step)

    def finish(self) -> None:
        """Save the end of training."""
        trainer = self._trainer
        stoppers = trainer.early_stopping_callbacks
        has_converged = any(stopper.wait_count >= stopper.patience for stopper in stoppers)
        is_finished = self.call.plan.is_finished or has_converged or not trainer.should_stop
        # Saved even after the script's last save, because `on_train_end` may change the weights.
        self.call.has_unsaved_work = not self.call.plan.is_finished
        self.call.finish(trainer.global_step, is_finished=is_finished)

    def _write(self, folder: Path) -> Path:
        path = folder / "last.ckpt"
        with contextlib.ExitStack() as stack:
            stack.enter_context(replaced(self, is_saving=True))
            writer = self._asynchronous_writer()
            if writer is not None:
                strategy = self._trainer.strategy
                stack.enter_context(replaced(strategy, _checkpoint_io=writer.checkpoint_io))
            self._trainer.save_checkpoint(str(path), weights_only=False)
        return path

    def _asynchronous_writer(self) -> Any:
        writer = getattr(self._trainer.strategy, "_checkpoint_io", None)
        names = (kind.__name__ for kind in type(writer).__mro__)
        return writer if "AsyncCheckpointIO" in names else None

    def _flush_logs(self) -> None:
        for logger in self._trainer.loggers:
            logger.save()
            flush = getattr(getattr(logger, "_experiment", None), "flush", None)
            if flush is not None:
                flush()

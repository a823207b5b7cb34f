"""Attaches the training hook to Lightning's `Trainer.fit`.

The hook runs in the user's Python process. It saves a checkpoint when esnode asks for one, and
resumes from that checkpoint in the job's next *attempt* (its next start). `TrainingCall` has the
logic that all frameworks share, and `_Fit` is its adapter for Lightning. The terms:

- `call.plan` says how this call starts: from which checkpoint, and whether it had already finished.
- The *responder* polls for save requests. Its `guard()` catches any error of the hook, and switches
  the hook off so that training continues.
- *Evidence* is hashes of the call's code, data and settings, by which its checkpoint is recognized.
  The *origin* is the part of it that only the process which called `fit()` knows.
- `call.inexact` warns the user that the resumed training may differ from an undisturbed one.

Each module-level wrapper receives the original method, its `self`, and its arguments; `patch` lists
which method each one wraps.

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

from . import evidence, job_notes, lightning_run, older_records, seeds
from .digest import Digester, base_names, optimizer_settings
from .formats import APPROXIMATE, EXIT_CODE, LIGHTNING_FILE
from .leaving import leave
from .lightning_data import DataPosition
from .messages import describe
from .patching import missing_attribute, replaced, version_problem
from .reachable_state import Root
from .responder import Responder, report_unsupported
from .settings import read_settings
from .training_call import TrainingCall
from .user_code import members
from .volatile import Volatile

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
    "_CheckpointConnector.restore_callbacks",
    "_CheckpointConnector.restore_model",
    "_CheckpointConnector.restore_training_state",
    "_FitLoop.on_advance_start",
    "_TrainingEpochLoop.advance",
    "call._call_setup_hook",
)
_SETTINGS = (
    "max_steps", "max_epochs", "min_steps", "min_epochs", "accumulate_grad_batches", "precision",
    "gradient_clip_val", "gradient_clip_algorithm", "limit_train_batches", "limit_val_batches",
    "val_check_interval", "check_val_every_n_epoch", "overfit_batches", "world_size",
    "reload_dataloaders_every_n_epochs",
)  # fmt: skip
_SHARDING_STRATEGIES = {"FSDPStrategy", "DeepSpeedStrategy", "ModelParallelStrategy"}
_ORIGIN = "_esnode_origin"
"""The trainer's attribute that holds the call's origin, or the error that prevented finding it. The
trainer is pickled into spawned ranks, so the attribute reaches them.
"""
_VERSIONS = "_esnode_logger_versions"
"""Likewise, the version of each logger's folder if the script has chosen or read it, or None."""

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
    _wrap(module.Trainer, "_run_sanity_check", _run_sanity_check)
    _wrap(module.Trainer, "save_checkpoint", _save_checkpoint)
    _wrap(module._FitLoop, "on_advance_start", _begin_epoch)
    _wrap(module._TrainingEpochLoop, "advance", _advance)
    _wrap(module.call, "_call_setup_hook", functools.partial(_set_up, framework))
    _wrap(module._CheckpointConnector, "_restore_modules_and_callbacks", _restore)
    _wrap(module._CheckpointConnector, "restore_model", _restore_model)
    _wrap(module._CheckpointConnector, "restore_callbacks", _restore_callbacks)
    _wrap(module._CheckpointConnector, "restore_training_state", _restore_training_state)
    fetcher = sys.modules[
        f"{module.__name__.rsplit('.', 2)[0]}.loops.fetchers"
    ]._PrefetchDataFetcher
    _wrap(fetcher, "__iter__", _start_pass)
    _wrap(fetcher, "__next__", _fetch)


def _version(package: str) -> str:
    """Return the version of a package that is still being imported."""
    version = getattr(sys.modules[package], "__version__", None)
    return version if isinstance(version, str) else "unknown"


def _wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
    original = getattr(owner, name)

    @functools.wraps(original)
    def method(self: Any, *arguments: Any, **keywords: Any) -> Any:
        return wrapper(original, self, arguments, keywords)

    setattr(owner, name, method)


def _fit(
    framework: str, problem: str | None, original: Any, trainer: Any, arguments: Any, keywords: Any
) -> Any:
    """Record the call's origin, and exit if the spawned ranks have saved and exited on request."""
    settings = read_settings()
    if settings is not None and problem is not None:
        report_unsupported(settings, framework, problem)
    elif settings is not None:
        try:
            began = job_notes.began_unix_seconds(settings)
            folder = lightning_run.chosen_folder(trainer)
            loggers = lightning_run.folder_loggers(trainer)
            vars(trainer)[_VERSIONS] = [logger._version for logger in loggers]
            vars(trainer)[_ORIGIN] = evidence.find_origin(began, folder, seeds.process_seed())
        except Exception as error:
            vars(trainer)[_ORIGIN] = describe(error)
    try:
        return original(trainer, *arguments, **keywords)
    except Exception as error:
        is_spawned_exit = type(error).__name__ == "ProcessExitedException"
        exit_code = getattr(error, "exit_code", None)
        if settings is not None and is_spawned_exit and exit_code == EXIT_CODE:
            leave()
        raise
    finally:
        vars(trainer).pop(_ORIGIN, None)
        vars(trainer).pop(_VERSIONS, None)


def _run(original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    """Close the call's responder when Lightning's run ends, for whatever reason."""
    is_nested = id(trainer) in _fits  # a callback validates or tests during `fit()`
    try:
        return original(trainer, *arguments, **keywords)
    finally:
        if not is_nested and id(trainer) in _fits:
            _fits.pop(id(trainer)).call.responder.close()


def _set_up(framework: str, original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    """Find the call's record. The ranks are connected, and no logger has chosen its folder yet."""
    settings = read_settings()
    origin = vars(trainer).get(_ORIGIN)
    if settings is None or origin is None or trainer.state.fn != "fit" or id(trainer) in _fits:
        return original(trainer, *arguments, **keywords)
    try:
        if isinstance(origin, str):
            raise RuntimeError(origin)
        fit = _fits[id(trainer)] = _Fit(trainer, settings, framework)
    except Exception as error:
        report_unsupported(settings, framework, describe(error))
    else:
        fit.prepare(origin)
    return original(trainer, *arguments, **keywords)


def _starting_fit(trainer: Any) -> _Fit | None:
    """Return the trainer's call of `fit()` if Lightning has not yet restored its training state."""
    fit = _fits.get(id(trainer))
    return fit if fit is not None and not fit.is_set_up else None


def _restore(original: Any, connector: Any, arguments: Any, keywords: Any) -> Any:
    """Make Lightning load the hook's checkpoint in place of the script's choice."""
    if fit := _starting_fit(connector.trainer):
        with fit.call.responder.guard():
            bound = inspect.signature(original).bind(connector, *arguments, **keywords)
            fit.choose_checkpoint(bound)
            arguments, keywords = bound.args[1:], bound.kwargs
    return original(connector, *arguments, **keywords)


def _restore_model(original: Any, connector: Any, arguments: Any, keywords: Any) -> Any:
    """Check that Lightning loads the trained weights."""
    fit = _starting_fit(connector.trainer)
    if fit is None or fit.call.resume_path is None or not connector._loaded_checkpoint:
        return original(connector, *arguments, **keywords)
    return fit.load_weights(lambda: original(connector, *arguments, **keywords))


def _restore_callbacks(original: Any, connector: Any, arguments: Any, keywords: Any) -> Any:
    fit = _starting_fit(connector.trainer)
    if fit is not None and fit.call.resume_path is not None:
        with fit.call.responder.guard():
            lightning_run.keep_best_scores(
                connector.trainer, fit.call, connector._loaded_checkpoint
            )
    return original(connector, *arguments, **keywords)


def _restore_training_state(original: Any, connector: Any, arguments: Any, keywords: Any) -> Any:
    """Check that the new optimizers have the settings of the attempt that saved."""
    if fit := _starting_fit(connector.trainer):
        fit.is_set_up = True
        with fit.call.responder.guard():
            found = {
                "optimizer settings": list(map(optimizer_settings, connector.trainer.optimizers))
            }
            fit.call.confirm("optimizers", found, can_start_over=False)
    return original(connector, *arguments, **keywords)


def _fit_of(fetcher: Any) -> _Fit | None:
    return next((fit for fit in _fits.values() if fit.reads_from(fetcher)), None)


def _start_pass(original: Any, fetcher: Any, arguments: Any, keywords: Any) -> Any:
    if fit := _fit_of(fetcher):
        with fit.call.responder.guard():
            fit.position.before_iterator()
    return original(fetcher, *arguments, **keywords)


def _fetch(original: Any, fetcher: Any, arguments: Any, keywords: Any) -> Any:
    """Hand the first batch after a save or resume to the call, which checks the data's order."""
    batch = original(fetcher, *arguments, **keywords)
    fit = _fit_of(fetcher)
    if fit is not None and fit.call.wants_batch and not fit.is_replaying:
        with fit.call.responder.guard():
            fit.call.check_batch(batch[0], is_order_known=False)
    return batch


def _run_stage(original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    fit = _fits.get(id(trainer))
    if fit is None or fit.is_training:
        return original(trainer, *arguments, **keywords)
    with fit.call.responder.guard():
        fit.start()
    try:
        result = original(trainer, *arguments, **keywords)
    except Exception as error:
        fit.call.note_error(error)
        raise
    with fit.call.responder.guard():
        fit.finish()
    return result


def _run_sanity_check(original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    """Lightning validates a few batches before a new training, but not before a resumed one."""
    fit = _fits.get(id(trainer))
    if fit is None or not fit.is_training or not trainer.num_sanity_val_steps:
        return original(trainer, *arguments, **keywords)
    with fit.call.skipped_by_resume():
        return original(trainer, *arguments, **keywords)


def _begin_epoch(original: Any, loop: Any, arguments: Any, keywords: Any) -> Any:
    fit = _fits.get(id(loop.trainer))
    if fit is not None and fit.is_training:
        with fit.call.responder.guard():
            fit.call.begin_epoch()
            if fit.position.has_stream():
                fit.call.expect(APPROXIMATE, "the data is a stream, which may not repeat its rows")
            elif fit.position.has_custom_sampler():
                fit.call.expect(APPROXIMATE, "a custom sampler may not repeat its order")
    return original(loop, *arguments, **keywords)


def _advance(original: Any, loop: Any, arguments: Any, keywords: Any) -> Any:
    """Answer a save request before each training batch."""
    fit = _fits.get(id(loop.trainer))
    if fit is not None and fit.is_training:
        with fit.call.responder.guard():
            fit.before_batch()
    return original(loop, *arguments, **keywords)


def _save_checkpoint(original: Any, trainer: Any, arguments: Any, keywords: Any) -> Any:
    """Record a full checkpoint that the script has saved, so that a resume can use it."""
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

    reads_ahead = False

    def __init__(self, trainer: Any, settings: Settings, framework: str) -> None:
        self._trainer = trainer
        self._folder = lightning_run.chosen_folder(trainer)
        self._script_checkpoint: Any = None
        self._first_step = 0
        self._polled_step: int | None = None
        self._saved: dict[str, Any] | None = None
        """This rank's state in the hook's checkpoint; None for a checkpoint of the script."""
        self._loaded: lightning_run.LoadedState | None = None
        self.is_set_up = False
        """Lightning has begun to restore the training state, so the checkpoint is settled."""
        self.is_training = False
        """False while a tuner runs the training loop, before the real training."""
        self.is_saving = False
        """The hook itself is calling `save_checkpoint`."""
        self.is_replaying = False
        """The hook itself is fetching batches, which are not trained."""
        self.position = DataPosition(trainer)
        responder = Responder(settings, framework, trainer.world_size)
        responder.before_exit = self._before_exit
        self.call = TrainingCall(responder, self)

    def subject(self) -> evidence.Subject:
        """Return the objects that define the training."""
        trainer = self._trainer
        settings = {name: getattr(trainer, name, None) for name in _SETTINGS}
        sources = {
            "train_dataloaders": trainer.fit_loop._data_source.instance,
            "val_dataloaders": trainer.fit_loop.epoch_loop.val_loop._data_source.instance,
        }
        model = trainer.lightning_module
        data = {name: source for name, source in sources.items() if source is not model}
        objects = dict(data)
        if trainer.datamodule is not None:
            objects = {"datamodule": trainer.datamodule}
            attributes = Digester(Volatile()).attributes(trainer.datamodule)
            data = {f"datamodule.{name}": value for name, value in attributes.items()}
            data["the datamodule's code"] = type(trainer.datamodule)
        roots = {"trainer": Root(trainer, _SETTINGS)}
        for index, optimizer in enumerate(trainer.optimizers):
            roots[f"optimizer {index}"] = Root(optimizer)
        for index, config in enumerate(trainer.lr_scheduler_configs):
            roots[f"scheduler {index}"] = Root(config.scheduler)
        for index, loader in enumerate(self.loaders()):  # a method may have created its data set
            if all(loader is not source for source in objects.values()):
                roots[f"loader {index}"] = Root(loader, ("dataset", "collate_fn"))
        return evidence.Subject(
            model, settings, data, trainer.callbacks, self._folder, sources=objects, roots=roots
        )

    def older_identity(self) -> tuple[str, str]:
        """Return the hashes by which esnode 0.6.0 knew the call."""
        trainer = self._trainer
        stable = ["lightning", trainer.max_steps, trainer.max_epochs]
        variable = [os.path.normpath(trainer.default_root_dir)]
        return older_records.identify(trainer.lightning_module, stable, variable)

    def write(self, folder: Path) -> Path:
        """Save Lightning's checkpoint, and beside it what each rank needs for an exact resume."""
        trainer, strategy = self._trainer, self._trainer.strategy
        state = {"data": self.position.state(), "metrics": lightning_run.metrics_state(trainer)}
        state["gradients"] = lightning_run.pending_gradients(trainer)
        with contextlib.ExitStack() as stack:
            stack.enter_context(replaced(self, is_saving=True))
            # A rank with a full disk would miss the barrier. The hook waits for all ranks anyway.
            stack.enter_context(replaced(strategy, barrier=lambda *_, **__: None))
            if (writer := self._asynchronous_writer()) is not None:
                stack.enter_context(replaced(strategy, _checkpoint_io=writer.checkpoint_io))
            trainer.save_checkpoint(str(folder / LIGHTNING_FILE), weights_only=False)
        sys.modules["torch"].save(state, self._state_file(folder))
        return folder

    def details(self) -> dict[str, Any]:
        """Return what a resume needs from any checkpoint of this call."""
        try:
            rows = lightning_run.csv_rows(self._trainer)
        except OSError:
            rows = []
        return {"csv_rows": rows}

    def best_checkpoints(self) -> list[str]:
        """Return the checkpoints that the callbacks keep for a monitored score."""
        paths = [
            str(path)
            for callback in self._trainer.checkpoint_callbacks
            if getattr(callback, "monitor", None)
            for path in (callback.best_model_path, *getattr(callback, "best_k_models", ()))
        ]
        return list(dict.fromkeys(paths))

    def loaders(self) -> list[Any]:
        """Return the training loaders."""
        return self.position.loaders()

    def reads_from(self, fetcher: Any) -> bool:
        """Return whether a fetcher delivers this call's training batches."""
        return self.is_training and fetcher is self._trainer.fit_loop._data_fetcher

    def prepare(self, origin: evidence.Origin) -> None:
        """Find the call's checkpoint, and return to the folders of its run."""
        call, trainer = self.call, self._trainer
        call.prepare(origin)
        if call.responder.is_active:
            with call.responder.guard():
                lightning_run.continue_loggers(trainer, call, vars(trainer)[_VERSIONS])
                lightning_run.allow_own_configuration(trainer, call)
                if trainer.is_global_zero:
                    call.keep_folders({"loggers": lightning_run.describe_loggers(trainer, call)})

    def choose_checkpoint(self, bound: inspect.BoundArguments) -> None:
        """Replace the script's checkpoint by the call's own, if it has one."""
        call = self.call
        self._script_checkpoint = bound.arguments.get("checkpoint_path")
        # The script's `setup()` has now built the data sets, and perhaps layers.
        subject = self.subject()
        call.confirm("setup", {**subject.data, "the model": subject.model}, can_start_over=True)
        call.confirm_data()
        call.watch_state()
        path = call.resume_path
        if path is None:
            if call.plan.has_run_before and not self._script_checkpoint:
                lightning_run.truncate_csv(self._trainer, [0] * len(self._trainer.loggers))
            return
        if self._state_file(path).is_file():
            load = sys.modules["torch"].load
            self._saved = load(self._state_file(path), map_location="cpu", weights_only=False)
            path = path / LIGHTNING_FILE
        bound.arguments["checkpoint_path"] = str(path)
        if "weights_only" in bound.signature.parameters:
            # The job wrote the file, and its hyperparameters may be objects of any class.
            bound.arguments["weights_only"] = False
        lightning_run.truncate_csv(self._trainer, call.plan.details.get("csv_rows", []))

    def load_weights(self, load: Callable[[], object]) -> None:
        """Load the checkpoint's weights, or make Lightning start over without the checkpoint."""
        trainer, torch = self._trainer, sys.modules["torch"]
        module, connector = trainer.lightning_module, trainer._checkpoint_connector
        is_sharded = bool(base_names(trainer.strategy) & _SHARDING_STRATEGIES)
        # A callback, or a module that keeps a part of the checkpoint, may load weights later.
        may_load_later = any(
            {"on_load_checkpoint", "load_state_dict"} & members(type(item)).keys()
            for item in trainer.callbacks
        ) or "on_load_checkpoint" in members(type(module))
        weights = connector._loaded_checkpoint.get("state_dict", {})
        if not is_sharded:
            self.call.require_trained_weights(lambda: lightning_run.has_weights(module, weights))
        if self.call.resume_path is not None:
            self.call.load_weights(
                load,
                [
                    lambda: torch.nn.Module.load_state_dict(
                        module, connector._loaded_checkpoint["state_dict"], strict=False
                    )
                ],
                can_start_over=not is_sharded and not may_load_later,
                is_sharded=is_sharded,
            )
        if self.call.resume_path is None:
            connector._loaded_checkpoint, connector._ckpt_path = {}, None
            self._saved = self._script_checkpoint = None
            with self.call.responder.guard():
                lightning_run.truncate_csv(trainer, [0] * len(trainer.loggers))

    def start(self) -> None:
        """Begin training, after Lightning has restored its loops."""
        call, trainer = self.call, self._trainer
        self.is_training = True
        self._first_step = trainer.global_step
        if call.plan.is_finished:
            trainer.should_stop = True
        has_resumed = bool(call.resume_path or self._script_checkpoint)
        call.start(self._first_step, has_resumed=has_resumed)
        if call.resume_path is None:
            return
        # `ModelCheckpoint` would never delete the checkpoint from which training resumed.
        trainer._checkpoint_connector._ckpt_path = self._script_checkpoint
        if self._saved is None:
            call.inexact("Lightning's own checkpoint holds no state of random number generators")
        else:
            self._loaded = lightning_run.LoadedState(trainer)

    def before_batch(self) -> None:
        """Answer a save request, but only before the first batch of an optimizer step.

        Before later batches, gradients have accumulated, which no checkpoint holds.
        """
        loop = self._trainer.fit_loop.epoch_loop
        if self._polled_step is None and loop.restarting and self.call.resume_path is not None:
            self._continue_epoch()
        elif loop.batch_progress.current.ready == 0:
            self.position.before_first_batch()
        self.call.restore_state()
        step = self._trainer.global_step
        if step == self._polled_step:
            return
        self._polled_step = step
        self.call.has_unsaved_work = step > self._first_step
        self.call.between_steps(step)

    def script_saved(self, path: str) -> None:
        """Record a checkpoint of the script, if it is local and complete."""
        if "://" not in path and self._asynchronous_writer() is None:
            # Lightning saves inside its loops, at a point to which a resume does not return.
            self.call.script_saved(Path(path), self._trainer.global_step, with_state=False)

    def finish(self) -> None:
        """Save the end of training."""
        call, trainer = self.call, self._trainer
        if call.plan.is_finished and self._saved is not None:
            self.position.restore_generators(self._saved["data"])
            lightning_run.restore_metrics(trainer, self._saved["metrics"])
            call.restore_state()
        has_converged = any(
            stopper.stopped_epoch or stopper.wait_count >= stopper.patience
            for stopper in trainer.early_stopping_callbacks
        )
        is_finished = call.plan.is_finished or has_converged or not trainer.should_stop
        # Saved even after the script's last save, because `on_train_end` may change the weights.
        call.has_unsaved_work = not call.plan.is_finished
        self.is_training = False
        call.finish(trainer.global_step, is_finished=is_finished)

    def _continue_epoch(self) -> None:
        with replaced(self, is_replaying=True):
            self.position.continue_epoch(self._saved and self._saved["data"])
        if self._saved is not None and self._loaded is not None:
            lightning_run.restore_metrics(self._trainer, self._saved["metrics"])
            self.call.restore_state(
                functools.partial(lightning_run.repeat_epoch_start, self._trainer)
            )
            self._loaded.restore(Path(str(self.call.resume_path), LIGHTNING_FILE))
            self._loaded = None
            self.position.restore_generators(self._saved["data"])
            lightning_run.restore_gradients(self._trainer, self._saved.get("gradients", {}))
            # The hook saved between two batches, so no validation is pending or to be skipped.
            self._trainer.fit_loop.epoch_loop.restarting = False

    def _state_file(self, folder: Path) -> Path:
        return folder / f"rank-{self.call.responder.ranks.rank}.pt"

    def _asynchronous_writer(self) -> Any:
        writer = getattr(self._trainer.strategy, "_checkpoint_io", None)
        names = (kind.__name__ for kind in type(writer).__mro__)
        return writer if "AsyncCheckpointIO" in names else None

    def _before_exit(self) -> None:
        for logger in self._trainer.loggers:
            logger.save()
            flush = getattr(getattr(logger, "_experiment", None), "flush", None)
            if flush is not None:
                flush()
        if self.is_training and self.call.wants_batch and self.call.has_saved:
            with replaced(self, is_replaying=True):
                batch = self.position.peek()
            if batch is not None:
                self.call.check_batch(batch[0])

"""Keeps a resumed Lightning `fit()` in the same run: its log folders, best scores and metrics.

When a job restarts, Lightning would log into a new `version_N` folder, forget its best checkpoints,
and lose the metrics of the interrupted epoch. The training hook uses these functions to prevent
that. A job may restart on another node, where its checkpoint folder has another path. So
`call.stored_path` makes a path relative to that folder, and `call.present_path` reverses that. An
*attempt* is one start of the job.
"""

from __future__ import annotations

import csv
import dis
import inspect
import os
import shutil
import sys
import warnings
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .digest import base_names
from .patching import replaced
from .plain_data import is_tensor, is_whole, tensor_summary
from .user_code import members

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from .training_call import TrainingCall

_CHECKPOINT_PATHS = ("best_model_path", "kth_best_model_path", "last_model_path")
_ASSIGNMENTS = ("STORE_ATTR", "STORE_GLOBAL")
_METRIC_STATES = ("value", "cumulated_batch_size")


def folder_loggers(trainer: Any) -> list[Any]:
    """Return the loggers that write into a numbered folder."""
    return [
        item for item in trainer.loggers if base_names(item) & {"CSVLogger", "TensorBoardLogger"}
    ]


def chosen_folder(trainer: Any) -> str:
    """Return the run's folder as far as the script has chosen it, without an automatic number."""
    for callback in trainer.checkpoint_callbacks:
        if getattr(callback, "dirpath", None):
            return str(callback.dirpath)
    for logger in folder_loggers(trainer):
        version = logger._version if isinstance(logger._version, str) else ""
        return os.path.join(logger._root_dir, logger.name or "", version)
    return str(trainer.default_root_dir)


def describe_loggers(trainer: Any, call: TrainingCall) -> list[Any]:
    """Return what `continue_loggers` needs in the next attempt."""
    return [
        [_unless_remote(call.stored_path, logger._root_dir), logger._name, logger.version]
        for logger in folder_loggers(trainer)
    ]


def continue_loggers(trainer: Any, call: TrainingCall, known_versions: list[Any]) -> None:
    """Continue the earlier attempt's logs. Call this before the loggers' first use.

    A logger takes the earlier `version_N`, unless the script has already chosen or read its folder.
    The script then relies on that folder, so the earlier logs are copied there.
    """
    earlier_loggers = (call.plan.folders or {}).get("loggers", [])
    for logger, known_version, (stored_root, name, version) in zip(
        folder_loggers(trainer), known_versions, earlier_loggers
    ):
        if known_version is None:
            logger._version = version
        if not trainer.is_global_zero:
            continue
        root = _unless_remote(call.present_path, stored_root)
        leaf = version if isinstance(version, str) else f"version_{version}"
        earlier, folder = Path(root, name or "", leaf), Path(logger.log_dir)
        if call.resume_path is not None and "://" not in str(logger.log_dir):
            for path in (*earlier.glob("metrics.csv"), *earlier.glob("events.out.tfevents.*")):
                if not (folder / path.name).exists():
                    folder.mkdir(parents=True, exist_ok=True)
                    shutil.copy2(path, folder)
        if "CSVLogger" in base_names(logger):
            _keep_rows(logger)


def allow_own_configuration(trainer: Any, call: TrainingCall) -> None:
    """Let LightningCLI replace the configuration file if this job has written that folder."""
    callbacks = [item for item in trainer.callbacks if "SaveConfigCallback" in base_names(item)]
    if not callbacks:
        return
    folder = call.stored_path(trainer.log_dir)
    is_own = call.responder.ranks.gather(call.has_job_used("configuration", folder))[0]
    call.keep_folders({"configuration": folder})
    for callback in callbacks:
        callback.overwrite = callback.overwrite or is_own


def _keep_rows(logger: Any) -> None:
    """A CSV writer deletes the file that it finds, so it is created while the file is away."""
    path = Path(logger.log_dir, "metrics.csv")
    aside = path.with_name(".metrics.csv.kept")
    if path.is_file():
        path.replace(aside)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Experiment logs directory .* exists and is not empty")
        writer = logger.experiment
    if aside.is_file():
        aside.replace(path)
        with path.open(newline="") as file:
            writer.metrics_keys = next(csv.reader(file), [])


def csv_rows(trainer: Any) -> list[int]:
    """Write the CSV loggers' buffers, and return the number of rows in each file."""
    paths = _csv_files(trainer, flush=True)
    return [path.read_bytes().count(b"\n") if path.is_file() else 0 for path in paths]


def truncate_csv(trainer: Any, counts: list[int]) -> None:
    """Remove the rows that were logged after the checkpoint, and will be logged again."""
    for path, count in zip(_csv_files(trainer, flush=False), counts):
        if path.is_file() and count:
            with path.open("r+b") as file:
                file.truncate(sum(len(file.readline()) for _ in range(count)))
        elif path.is_file():
            path.unlink()


def _csv_files(trainer: Any, *, flush: bool) -> Iterator[Path]:
    for logger in trainer.loggers if trainer.is_global_zero else ():
        if "CSVLogger" in base_names(logger):
            if flush:
                logger.save()
            yield Path(logger.log_dir, "metrics.csv")


def keep_best_scores(trainer: Any, call: TrainingCall, checkpoint: dict[str, Any]) -> None:
    """Bring each `ModelCheckpoint`'s earlier files and scores to its present folder.

    Lightning drops the scores if the folder differs from that in the checkpoint.
    """
    # `top` is the path that the job's checkpoint folder had in the attempt that saved.
    earlier_checkpoint_folder = call.plan.details.get("top")

    def present(path: str) -> Path:
        """Translate a path in the earlier checkpoint folder; return others unchanged."""
        inside = os.path.relpath(path, earlier_checkpoint_folder or os.sep)
        is_inside = earlier_checkpoint_folder and not inside.startswith(os.pardir)
        return Path(call.present_path(inside) if is_inside else path)

    for callback in trainer.checkpoint_callbacks:
        state = checkpoint.get("callbacks", {}).get(callback.state_key)
        if not state or not state.get("dirpath"):
            continue
        if "://" in f"{state['dirpath']}{callback.dirpath}":
            callback.dirpath = state["dirpath"]  # the hook copies nothing in an object store
            continue
        scores = state.get("best_k_models", {})
        moved = {
            path: os.path.join(callback.dirpath, os.path.relpath(path, state["dirpath"]))
            for path in filter(None, (*map(state.get, _CHECKPOINT_PATHS), *scores))
        }
        call.carry_over({present(path): Path(target) for path, target in moved.items()})
        state.update({key: moved[state[key]] for key in _CHECKPOINT_PATHS if state.get(key)})
        state["best_k_models"] = {moved[path]: score for path, score in scores.items()}
        state["dirpath"] = callback.dirpath
        # The first rank decides, because the ranks must agree on every later save.
        best = state["best_model_path"]
        has_best = call.responder.ranks.gather(not best or os.path.exists(best))[0]
        if not has_best and not call.plan.is_finished:
            del checkpoint["callbacks"][callback.state_key]  # the best is chosen again


def repeat_epoch_start(trainer: Any, missing: set[str]) -> bool:
    """Run each `on_train_epoch_start` of the script that assigns a missing variable, if any.

    The hook saves within an epoch, whose start newer versions of Lightning do not repeat. The
    script would then fail for lack of the epoch's timer or log file.
    """
    module, name = trainer.lightning_module, "on_train_epoch_start"
    has_repeated = False
    for owner in (*trainer.callbacks, module):
        method = members(type(owner)).get(name)
        code = dis.get_instructions(inspect.unwrap(method)) if inspect.isfunction(method) else ()
        if missing & {item.argval for item in code if item.opname in _ASSIGNMENTS}:
            with replaced(module, _current_fx_name=name):  # `self.log()` requires it
                getattr(owner, name)(*(() if owner is module else (trainer, module)))
            has_repeated = True
    return has_repeated


class LoadedState:
    """The weights and the optimizers' state, as Lightning has just loaded them.

    A resume repeats `on_train_start`, and may repeat `on_train_epoch_start`. The checkpoint already
    includes their changes, such as a halved learning rate.
    """

    def __init__(self, trainer: Any) -> None:
        self._module = trainer.lightning_module
        self._marks = self._weight_marks()
        tables = (
            table for item in trainer.optimizers for table in (item.state, *item.param_groups)
        )
        self._tables = [(table, dict(table)) for table in tables]

    def restore(self, checkpoint: Path) -> None:
        """Undo the repeated changes."""
        for table, content in self._tables:
            table.update(content)
        changed = {name for name, *_ in self._weight_marks() - self._marks}
        if changed and checkpoint.is_file():
            load = sys.modules["torch"].load
            saved = load(checkpoint, map_location="cpu", weights_only=False)["state_dict"]
            for name, weight in self._module.named_parameters():
                if name in changed and name in saved and saved[name].shape == weight.shape:
                    weight.data.copy_(saved[name])

    def _weight_marks(self) -> set[tuple[Any, ...]]:
        return {
            (name, weight._version, tensor_summary(weight, 1024))
            for name, weight in self._module.named_parameters()
            if is_whole(weight)
        }


def has_weights(module: Any, state_dict: dict[str, Any]) -> bool:
    """Return whether a module already has all the weights of a checkpoint."""
    pairs: Any = ((weight, state_dict.get(name)) for name, weight in module.named_parameters())
    return all(
        is_whole(weight) and is_tensor(saved) and weight.equal(saved.to(weight))
        for weight, saved in pairs
    )


def pending_gradients(trainer: Any) -> dict[str, Any]:
    """Return the gradients that manual optimization may be accumulating for a later step."""
    module = trainer.lightning_module
    weights = () if module.automatic_optimization else module.named_parameters()
    return {name: item.grad for name, item in weights if item.grad is not None and is_whole(item)}


def restore_gradients(trainer: Any, saved: dict[str, Any]) -> None:
    """Reverse `pending_gradients`."""
    for name, weight in trainer.lightning_module.named_parameters():
        if name in saved:
            weight.grad = saved[name].to(weight.device)


def metrics_state(trainer: Any) -> dict[str, Any]:
    """Return the metrics that the script and its callbacks read, and this epoch's sums."""
    results = trainer.fit_loop.epoch_loop._results
    return {
        "callback_metrics": dict(trainer.callback_metrics),
        "logged_metrics": dict(trainer.logged_metrics),
        "sums": {
            key: {name: getattr(result, name) for name in _METRIC_STATES if hasattr(result, name)}
            for key, result in results.items()
            if result.is_tensor and result.meta.on_epoch and not result.has_reset
        },
        "saved_steps": [
            getattr(callback, "_last_global_step_saved", 0)
            for callback in trainer.checkpoint_callbacks
        ],
        "logger_step": trainer.fit_loop.epoch_loop._batches_that_stepped,
    }


def restore_metrics(trainer: Any, saved: dict[str, Any]) -> None:
    """Reverse `metrics_state`."""
    connector = trainer._logger_connector
    connector._callback_metrics.update(saved["callback_metrics"])
    connector._logged_metrics.update(saved["logged_metrics"])
    trainer.fit_loop.epoch_loop._batches_that_stepped = saved["logger_step"]
    for callback, step in zip(trainer.checkpoint_callbacks, saved["saved_steps"]):
        callback._last_global_step_saved = step
        callback._last_checkpoint_saved = getattr(callback, "last_model_path", "")
    if saved["sums"]:
        _restore_sums(trainer.fit_loop.epoch_loop._results, dict(saved["sums"]))


def _restore_sums(results: Any, sums: dict[str, Any]) -> None:
    """A sum exists only once the script has logged its name, so it is restored at that moment."""
    original = results.update_metrics

    def update_metrics(key: str, *arguments: Any, **keywords: Any) -> Any:
        for name, value in sums.pop(key, {}).items():
            setattr(results[key], name, value.to(getattr(results[key], name).device))
        if not sums:
            vars(results).pop("update_metrics", None)
        return original(key, *arguments, **keywords)

    results.update_metrics = update_metrics


def _unless_remote(convert: Callable[[str], str], path: str) -> str:
    return path if "://" in str(path) else convert(path)

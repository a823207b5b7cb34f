"""Attaches the training hook to `transformers.Trainer.train`.

The hook runs in the user's Python process. It saves a checkpoint when esnode asks for one, and
resumes from that checkpoint in the job's next *attempt* (its next start). `TrainingCall` has the
logic that all frameworks share, and `_Run` is its adapter for Trainer. The terms:

- `call.plan` says how this call starts: from which checkpoint, and whether it had already finished.
- The *responder* polls for save requests. Its `guard()` catches any error of the hook, and switches
  the hook off so that training continues.
- *Evidence* is hashes of the call's code, data and settings, by which its checkpoint is recognized.
- `call.inexact` warns the user that the resumed training may differ from an undisturbed one.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import os
import sys
import types
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import (
    evidence,
    huggingface_paths,
    huggingface_state,
    job_notes,
    older_records,
    seeds,
    user_code,
)
from .formats import APPROXIMATE
from .inspection import is_instance
from .messages import describe
from .patching import missing_attribute, replaced, version_problem
from .reachable_state import Root
from .responder import Responder, report_unsupported
from .settings import read_settings
from .training_call import TrainingCall

if TYPE_CHECKING:
    from collections.abc import Callable

    from .settings import Settings

_OLDEST_VERSION = (4, 49)
_NEWEST_MAJOR_VERSION = 5
# The parts of transformers that the hook relies on. It stays off if one is missing.
_REQUIRED = (
    "TrainerCallback",
    "Trainer._get_output_dir",
    "Trainer._inner_training_loop",
    "Trainer._load_from_checkpoint",
    "Trainer._load_optimizer_and_scheduler",
    "Trainer._load_rng_state",
    "Trainer._save_checkpoint",
    "Trainer._maybe_log_save_evaluate",
    "Trainer.get_batch_samples",
    "Trainer.set_initial_training_values",
)
_RESUME = "resume_from_checkpoint"
_DATA = ("train_dataset", "eval_dataset", "data_collator")
_NOT_SETTINGS = {
    *_DATA, "args", "model", "model_wrapped", "deepspeed", "state", "control", "callback_handler",
    "is_in_train", "current_flos", "current_gradient_accumulation_steps", "lr_scheduler",
    "hub_model_id", "neftune_hook_handle",
}  # fmt: skip
"""Attributes of a Trainer that are examined separately, or that only a running call sets."""
_GIVEN = {
    "args", "lr_scheduler", "compute_loss_func", "compute_metrics", "preprocess_logits_for_metrics",
    "label_smoother",
}  # fmt: skip


def patch(module: Any) -> None:
    """Wrap `Trainer.train` in the module `transformers.trainer`."""
    original = module.Trainer.train

    @functools.wraps(original)
    def train(*arguments: Any, **keywords: Any) -> Any:
        run = None
        settings = read_settings()
        if settings is not None:
            run = _attach(module, settings, original, arguments, keywords)
        if run is None:
            return original(*arguments, **keywords)
        return run.train(original)

    module.Trainer.train = train


def _attach(
    module: Any,
    settings: Settings,
    original: Callable[..., Any],
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
) -> _Run | None:
    """Return the adapter for one call; None, after reporting why, if the call is unsupported."""
    version = str(getattr(sys.modules.get("transformers"), "__version__", "unknown"))
    framework = f"transformers {version}"
    try:
        bound = inspect.signature(original).bind(*arguments, **keywords)
        reason = _problem(module, version, bound)
        if reason is None:
            return _Run(module, settings, framework, bound)
    except Exception as error:
        reason = describe(error)
    report_unsupported(settings, framework, reason)
    return None


def _problem(module: Any, version: str, bound: inspect.BoundArguments) -> str | None:
    """Return why the hook cannot handle this call; None if it can."""
    problem = version_problem("transformers", version, _OLDEST_VERSION, _NEWEST_MAJOR_VERSION)
    if problem is not None:
        return problem
    missing = missing_attribute(module, _REQUIRED)
    if missing is not None or _RESUME not in bound.signature.parameters:
        return f"transformers {version} lacks {missing or _RESUME}"
    if bound.arguments.get("trial") is not None:
        return "a hyperparameter search cannot be resumed"
    return None


class _Run:
    """One call of `train()`.

    A save happens where Trainer's own resume continues: before a step, or before an epoch.
    Evaluation, logging and periodic saves of the previous step are complete by then.
    """

    reads_ahead = True

    def __init__(
        self, module: Any, settings: Settings, framework: str, bound: inspect.BoundArguments
    ) -> None:
        self._module = module
        self._bound = bound
        self._trainer = trainer = bound.args[0]
        self._callback = self._make_callback(module.TrainerCallback)
        self._is_epoch_start = False
        self._epoch_marks: list[Any] = []
        self._loaded_groups: list[Any] = []
        self._first_step = 0
        self._batches: Any = None
        self._attached = contextlib.ExitStack()
        """Undoes `_attach`."""
        self._get_batch_samples = trainer.get_batch_samples
        began = job_notes.began_unix_seconds(settings) if trainer.is_world_process_zero() else 0.0
        self._origin = evidence.find_origin(began, trainer.args.output_dir, seeds.process_seed())
        responder = Responder(settings, framework, trainer.args.world_size)
        responder.before_exit = self._before_exit
        self._call = TrainingCall(responder, self)
        self._progress = huggingface_state.Progress(trainer, responder.ranks)

    def train(self, original: Callable[..., Any]) -> Any:
        """Run the original method with the hook's callback and checkpoint."""
        call = self._call
        call.prepare(self._origin)
        call.confirm_data()
        if not call.responder.is_active:
            return original(*self._bound.args, **self._bound.kwargs)
        with contextlib.ExitStack() as stack:
            stack.callback(call.responder.close)
            stack.enter_context(self._attached)
            with call.responder.guard():
                call.watch_state()
                self._choose_checkpoint()
                self._carry_over_checkpoints()
                self._attach(self._attached)
            try:
                output = original(*self._bound.args, **self._bound.kwargs)
            except Exception as error:
                call.note_error(error)
                raise
            with call.responder.guard():
                return self._finish(output)
            return output

    def subject(self) -> evidence.Subject:
        """Return the objects that define the training."""
        trainer, args = self._trainer, self._trainer.args
        attributes = vars(trainer)
        kind: Any = type(trainer)
        names_in_trainer_code = user_code.mentioned_names(kind)
        settings = {
            field.name: getattr(args, field.name, None) for field in dataclasses.fields(args)
        }
        for name, value in attributes.items():
            # Leave out the hook's own replacements of methods, and Trainer's private attributes.
            is_hook_method = is_instance(value, types.MethodType) and value.__self__ is self
            is_internal = name.startswith("_") and (
                name not in names_in_trainer_code or hasattr(type(trainer), name)
            )
            if name not in _NOT_SETTINGS and not is_internal and not is_hook_method:
                settings[f"trainer.{name}"] = value
        # A scheduler that Trainer has created follows from the arguments. Only the script's own
        # scheduler is a setting.
        if not attributes.get("_created_lr_scheduler"):
            settings["trainer.lr_scheduler"] = attributes.get("lr_scheduler")
        settings["the trainer's code"] = type(trainer)
        settings["the number of ranks"] = args.world_size

        callbacks = [
            callback
            for callback in trainer.callback_handler.callbacks
            # The integrations hold the sessions of their services.
            if callback is not self._callback and ".integrations." not in type(callback).__module__
        ]
        data = {name: attributes.get(name) for name in _DATA}
        # Trainer's own attributes are its bookkeeping, except for the objects that it was given.
        own_names = user_code.names_in_class(self._module.Trainer) - _GIVEN
        roots = {
            "optimizer": Root(getattr(trainer.optimizer, "optimizer", trainer.optimizer)),
            "trainer": Root(trainer, attributes.keys() - own_names),
        }
        return evidence.Subject(
            trainer.model, settings, data, callbacks, args.output_dir, sources=data, roots=roots
        )

    def older_identity(self) -> tuple[str, str]:
        """Return the hashes by which esnode 0.6.0 knew the call."""
        args = self._trainer.args
        stable = ["transformers", args.max_steps, args.num_train_epochs]
        variable = [os.path.normpath(args.output_dir), args.learning_rate, args.seed]
        return older_records.identify(self._trainer.model, stable, variable)

    def write(self, folder: Path) -> Path:
        """Save a checkpoint outside the script's own, and outside their rotation."""
        trainer = self._trainer
        with contextlib.ExitStack() as stack:
            stack.enter_context(replaced(trainer, _get_output_dir=lambda trial=None: str(folder)))
            # Without a strategy, Trainer skips a barrier that a rank with a full disk would miss.
            plain = {"save_only_model": False, "push_to_hub": False, "save_strategy": "no"}
            # A subclass may write more into `output_dir` when it saves, as TRL does a model card.
            stack.enter_context(replaced(trainer.args, **plain, output_dir=str(folder)))
            stack.enter_context(huggingface_paths.forgetting(folder, trainer, trainer.state))
            trainer._save_checkpoint(trainer.model_wrapped, None)
        return folder / f"checkpoint-{trainer.state.global_step}"

    def details(self) -> dict[str, Any]:
        """Return what Trainer's checkpoint leaves out."""
        return {
            **self._progress.details(),
            "is_epoch_start": self._is_epoch_start,
            "noted_paths": huggingface_paths.noted_paths(self._trainer),
        }

    def best_checkpoints(self) -> list[str]:
        """Return the path of the checkpoint with the best metric, if there is one."""
        best: str | None = self._trainer.state.best_model_checkpoint
        return [best] if best else []

    def loaders(self) -> list[Any]:
        """Return the training loader."""
        loader = self._trainer.callback_handler.train_dataloader
        return [getattr(self._trainer.state, "train_dataloader", loader)]  # 4.49 keeps it there

    def _choose_checkpoint(self) -> None:
        """Set `resume_from_checkpoint` to the hook's checkpoint, or repair the script's
        own choice.
        """
        arguments = self._bound.arguments
        if self._call.resume_path is not None:
            arguments[_RESUME] = str(self._call.resume_path)
        elif self._call.plan.has_run_before and arguments.get(_RESUME):
            output_dir = self._trainer.args.output_dir
            arguments[_RESUME] = huggingface_state.avoid_partial(arguments[_RESUME], output_dir)

    def _carry_over_checkpoints(self) -> None:
        """If the script names a new output folder in each attempt, give it the earlier checkpoints.

        Trainer saves where the script says, so that the script's record of its files stays true.
        """
        call, output_dir = self._call, self._trainer.args.output_dir
        earlier = (call.plan.folders or {}).get("output")
        if earlier and call.resume_path is not None:
            found = huggingface_paths.checkpoints(call.present_path(earlier), call.resume_path)
            call.carry_over({path: Path(output_dir, path.name) for path in found})
        call.keep_folders({"output": call.stored_path(output_dir)})

    def _attach(self, stack: contextlib.ExitStack) -> None:
        """Install the hook's callback and replacements in the trainer. `stack` removes
        them again.
        """
        call, trainer = self._call, self._trainer
        stack.enter_context(replaced(trainer, get_batch_samples=self._keep_batches))
        stack.enter_context(self._progress.following(call.plan.details))
        # First, so that no other callback has begun the step when the hook saves.
        trainer.callback_handler.callbacks.insert(0, self._callback)
        stack.callback(self._remove_callback)
        if call.resume_path is not None:
            stack.enter_context(huggingface_state.without_first_evaluation(trainer))
            load = functools.partial(self._load_weights, trainer._load_from_checkpoint)
            stack.enter_context(replaced(trainer, _load_from_checkpoint=load))
        if self._progress.is_past_first_pass and not call.plan.is_finished:
            stack.enter_context(
                self._progress.skipping_within_pass(self._module, str(call.resume_path))
            )
            if hasattr(trainer.train_dataset, "set_epoch"):
                call.inexact("this version of Trainer counts the passes over a stream from 0 again")
        if call.plan.is_finished:
            stack.enter_context(huggingface_state.only_loading(trainer))

    def _load_weights(self, original: Any, *arguments: Any, **keywords: Any) -> None:
        """Wrap `_load_from_checkpoint`, which a script may have replaced by an empty function."""
        call, trainer, base = self._call, self._trainer, self._module.Trainer
        is_sharded = bool(getattr(trainer, "is_fsdp_enabled", False))
        # A subclass may load further weights together with the optimizer.
        later = getattr(trainer._load_optimizer_and_scheduler, "__func__", None)
        load_as_trainer = functools.partial(base._load_from_checkpoint, trainer)
        fallbacks: list[Callable[[], object]] = [lambda: load_as_trainer(*arguments, **keywords)]
        # A wrapper, such as that of FlagEmbedding, may save only the pretrained model inside it.
        inner = [child for child in trainer.model.children() if hasattr(child, "save_pretrained")]
        if len(inner) == 1 and not is_sharded:
            fallbacks.append(lambda: load_as_trainer(str(call.resume_path), inner[0]))
        call.load_weights(
            lambda: original(*arguments, **keywords),
            fallbacks,
            can_start_over=not is_sharded and later is base._load_optimizer_and_scheduler,
            is_sharded=is_sharded,
        )
        if call.resume_path is not None:
            return
        # The call starts over. `train()` has loaded nothing else yet, and calls this loop next.
        self._attached.close()
        loop = trainer._inner_training_loop

        def loop_from_start(*arguments: Any, **keywords: Any) -> Any:
            return loop(*arguments, **{**keywords, _RESUME: None})

        self._attached.enter_context(replaced(trainer, _inner_training_loop=loop_from_start))
        with call.responder.guard():
            self._attach(self._attached)

    def _keep_batches(self, *arguments: Any, **keywords: Any) -> Any:
        """Wrap `get_batch_samples`, to remember the batches of the coming step."""
        before = huggingface_state.generator_states(after_new_pass=self._is_epoch_start)
        unmoved = huggingface_state.generator_states() if self._is_epoch_start else before
        result = self._get_batch_samples(*arguments, **keywords)
        # The loader reads ahead, so a save finds the generators past the batches to load again.
        if huggingface_state.generator_states() not in (before, unmoved):
            self._call.expect(APPROXIMATE, "the data loader draws from a global random generator")
        self._batches = result[0]
        return result

    def _finish(self, output: Any) -> Any:
        """Record the end of the call. A call that had finished before returns its stored result."""
        call, trainer = self._call, self._trainer
        if call.plan.is_finished:
            trainer._load_rng_state(str(call.resume_path))
            call.has_unsaved_work = False
            call.restore_state()
            output = type(output)(*call.plan.result)
        elif trainer.args.load_best_model_at_end or self._origin.is_repeated:
            # The next iteration may overwrite the script's own last checkpoint.
            call.has_unsaved_work = True
        if (
            not call.plan.is_finished
            and self._first_step == trainer.state.global_step < trainer.state.max_steps
        ):
            call.inexact(f"training ended at step {self._first_step}, because no batch was left")
        self._batches = None
        is_finished = call.plan.is_finished or huggingface_state.is_finished(trainer)
        call.finish(trainer.state.global_step, is_finished=is_finished, result=list(output))
        return output

    def _before_exit(self) -> None:
        self._check_batch()
        huggingface_state.flush_logs(self._trainer)

    def _check_batch(self) -> None:
        """Hand the coming batches to the call, which checks that a resume sees the same data."""
        if self._call.wants_batch and self._batches:
            is_known = (self._call.plan.details or {}).get("is_epoch_start", False)
            has_old_workers = self._trainer.args.dataloader_persistent_workers
            self._call.check_batch(self._batches, is_order_known=is_known and not has_old_workers)

    def _make_callback(self, base: type) -> Any:
        def forward(handler: Callable[[], None]) -> Callable[..., None]:
            def on_event(*_arguments: Any, **_keywords: Any) -> None:
                with self._call.responder.guard():
                    handler()

            return on_event

        handlers = {
            "on_train_begin": self._on_train_begin,
            "on_epoch_begin": self._on_epoch_begin,
            "on_step_begin": self._on_step_begin,
            "on_step_end": self._on_step_end,
            "on_evaluate": self._on_evaluate,
            "on_save": self._on_save,
        }
        methods = {name: forward(handler) for name, handler in handlers.items()}
        return type("EsnodeCallback", (base,), methods)()

    def _remove_callback(self) -> None:
        with contextlib.suppress(ValueError):
            self._trainer.callback_handler.callbacks.remove(self._callback)

    def _on_train_begin(self) -> None:
        if self._call.resume_path is not None:
            huggingface_state.restore_callbacks(self._trainer)
            noted = (self._call.plan.details or {}).get("noted_paths", {})
            huggingface_paths.restore_paths(self._trainer, noted)
            self._loaded_groups = huggingface_state.group_settings(self._trainer)
        self._progress.restore()
        self._first_step = self._trainer.state.global_step
        self._call.start(self._first_step, has_resumed=self._first_step > 0)
        if reason := huggingface_state.limit_of_older_trainer(self._trainer, self.loaders()[0]):
            self._call.expect(APPROXIMATE, f"this version of Trainer may not resume {reason}")

    def _on_epoch_begin(self) -> None:
        while self._loaded_groups:  # the checkpoint includes the changes of `on_train_begin`
            group, settings = self._loaded_groups.pop()
            group.update(settings)
        self._progress.begin_epoch()
        self._call.begin_epoch()
        self._require_own_checkpoint()
        self._is_epoch_start = True
        # The script's checkpoint at the end of an epoch precedes the next epoch's callbacks too.
        is_between_epochs = not self._call.has_own_checkpoint and self._trainer.state.epoch % 1 == 0
        if (self._call.plan.details or {}).get("is_epoch_start") or is_between_epochs:
            self._call.restore_state()
        self._call.between_steps(self._trainer.state.global_step)
        self._epoch_marks = huggingface_state.update_marks(self._trainer)

    def _on_step_begin(self) -> None:
        is_epoch_start, self._is_epoch_start = self._is_epoch_start, False
        if is_epoch_start and self._epoch_marks != huggingface_state.update_marks(self._trainer):
            reason = "a resume repeats `on_epoch_begin`, which changes weights or the optimizer"
            self._call.expect(APPROXIMATE, reason)
        self._call.restore_state()
        self._check_batch()
        # Starting an epoch draws random numbers, which a resume from here would draw again.
        if not is_epoch_start:
            self._require_own_checkpoint()
            self._call.between_steps(self._trainer.state.global_step)
            self._check_batch()
        self._batches = None

    def _require_own_checkpoint(self) -> None:
        """Make the next request save, even if the script has just saved this step itself.

        The script's checkpoint lacks the random numbers that the data loader has drawn since.
        """
        self._call.has_unsaved_work = self._trainer.state.global_step > self._first_step

    def _on_step_end(self) -> None:
        self._call.has_unsaved_work = True
        self._call.responder.status.step = self._trainer.state.global_step

    def _on_evaluate(self) -> None:
        if self._trainer.state.global_step > self._first_step:
            self._call.has_unsaved_work = True

    def _on_save(self) -> None:
        trainer = self._trainer
        if not trainer.args.save_only_model:
            step = trainer.state.global_step
            path = Path(trainer._get_output_dir(None), f"checkpoint-{step}")
            self._call.script_saved(path, step, with_state=True)

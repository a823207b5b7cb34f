"""Attaches the hook to `transformers.Trainer.train`."""

from __future__ import annotations

import contextlib
import functools
import inspect
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import huggingface_state
from .call_matching import identify
from .messages import describe
from .patching import missing_attribute, model_structure, replaced, version_problem
from .responder import Responder, report_unsupported
from .settings import read_settings
from .training_call import TrainingCall

if TYPE_CHECKING:
    from collections.abc import Callable

    from .settings import Settings

_OLDEST_VERSION = (4, 49)
_NEWEST_MAJOR_VERSION = 5
_REQUIRED = (
    "TrainerCallback",
    "Trainer._get_output_dir",
    "Trainer._load_rng_state",
    "Trainer._save_checkpoint",
    "Trainer.set_initial_training_values",
)
_RESUME = "resume_from_checkpoint"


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

    def __init__(
        self, module: Any, settings: Settings, framework: str, bound: inspect.BoundArguments
    ) -> None:
        self._bound = bound
        self._trainer = trainer = bound.args[0]
        self._callback = self._make_callback(module.TrainerCallback)
        self._is_epoch_start = False
        self._first_step = 0
        identity = _identity(trainer)
        responder = Responder(settings, framework, trainer.args.world_size)
        responder.before_exit = lambda: huggingface_state.flush_logs(trainer)
        self._call = TrainingCall(responder, self._write, Path(trainer.args.output_dir))
        self._call.prepare(identity)

    def train(self, original: Callable[..., Any]) -> Any:
        """Run the original method with the hook's callback and checkpoint."""
        call, trainer = self._call, self._trainer
        if not call.responder.is_active:
            return original(*self._bound.args, **self._bound.kwargs)
        with contextlib.ExitStack() as stack:
            stack.callback(call.responder.close)
            with call.responder.guard():
                self._choose_checkpoint()
                # First, so that no other callback has begun the step when the hook saves.
                trainer.callback_handler.callbacks.insert(0, self._callback)
                stack.callback(self._remove_callback)
                if call.plan.is_finished:
                    stack.enter_context(huggingface_state.without_epochs(trainer))
            output = original(*self._bound.args, **self._bound.kwargs)
            with call.responder.guard():
                return self._finish(output)
            return output

    def _choose_checkpoint(self) -> None:
        arguments = self._bound.arguments
        if self._call.resume_path is not None:
            arguments[_RESUME] = str(self._call.resume_path)
        elif self._call.plan.has_run_before and arguments.get(_RESUME):
            output_dir = self._trainer.args.output_dir
            arguments[_RESUME] = huggingface_state.avoid_partial(arguments[_RESUME], output_dir)

    def _finish(self, output: Any) -> Any:
        call, trainer = self._call, self._trainer
        if call.plan.is_finished:
            trainer._load_rng_state(str(call.resume_path))
            call.has_unsaved_work = False
            output = type(output)(*call.plan.result)
        elif trainer.args.load_best_model_at_end:
            call.has_unsaved_work = True
        is_finished = call.plan.is_finished or huggingface_state.is_finished(trainer)
        call.finish(trainer.state.global_step, is_finished=is_finished, result=list(output))
        return output

    def _write(self, folder: Path) -> Path:
        trainer = self._trainer
        with contextlib.ExitStack() as stack:
            stack.enter_context(replaced(trainer, _get_output_dir=lambda trial=None: str(folder)))
            stack.enter_context(replaced(trainer.args, save_only_model=False, push_to_hub=False))
            best = trainer.state.best_model_checkpoint  # the save may point it into `folder`
            stack.enter_context(replaced(trainer.state, best_model_checkpoint=best))
            trainer._save_checkpoint(trainer.model_wrapped, None)
        return folder / f"checkpoint-{trainer.state.global_step}"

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
            huggingface_state.complete_resume(self._trainer)
        self._first_step = self._trainer.state.global_step
        self._call.start(self._first_step, has_resumed=self._first_step > 0)

    def _on_epoch_begin(self) -> None:
        self._is_epoch_start = True
        self._call.between_steps(self._trainer.state.global_step)

    def _on_step_begin(self) -> None:
        # Starting an epoch draws random numbers, which a resume from here would draw again.
        if not self._is_epoch_start:
            self._call.between_steps(self._trainer.state.global_step)
        self._is_epoch_start = False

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
            self._call.script_saved(Path(trainer._get_output_dir(None), f"checkpoint-{step}"), step)


def _identity(trainer: Any) -> tuple[str, str]:
    args = trainer.args
    stable = ["transformers", args.max_steps, args.num_train_epochs]
    variable = [os.path.normpath(args.output_dir), args.learning_rate, args.seed]
    return identify([*stable, *model_structure(trainer.model)], variable)

"""Sets up the training hook when a job's Python starts.

The hook counts training steps and, if the job has a checkpoint folder, saves and resumes training.
This module only registers functions that run after the script imports PyTorch, NumPy, Transformers
or Lightning, so other Python programs of the job load almost nothing.
"""

from __future__ import annotations

import importlib
import os

from . import environment, python_random, seed_restart
from .import_watcher import after_import, around_package_imports

# For each framework's module, the hook's module that adds saving and resuming to it.
_ADAPTERS = {
    "transformers.trainer": ".huggingface",
    "lightning.pytorch.trainer.trainer": ".lightning_fit",
    "pytorch_lightning.trainer.trainer": ".lightning_fit",
}


def start() -> None:
    """Watch for the frameworks' imports."""
    if os.environ.get(environment.CHECKPOINT_FOLDER):
        seed_restart.restart_if_unseeded()
    after_import("torch.optim.optimizer", lambda module: _apply(".step_counter", module))
    for name in _ADAPTERS:
        after_import(name, _patch)
    if os.environ.get(environment.CHECKPOINT_FOLDER):
        take_out_state()
        after_import("random", python_random.patch)
        around_package_imports(python_random.was_used_unseeded, python_random.ignore_draws)
        after_import("numpy.random", _seed_numpy)
        after_import("torch", _seed_torch)
        after_import("torch.distributed.distributed_c10d", lambda module: _apply(".ranks", module))
    if launcher_folder := os.environ.get(environment.LAUNCHER_FOLDER):
        from . import write_watch

        write_watch.install(launcher_folder)
    if os.environ.get(environment.SHIELD):
        from . import signal_shield

        signal_shield.install(os.environ[environment.LAUNCHER_FOLDER])


def take_out_state() -> None:
    """Move an earlier attempt's files out of the checkpoint folder before the script looks."""
    folder = os.environ.get(environment.CHECKPOINT_FOLDER, "")
    job_id = os.environ.get(environment.JOB_ID)
    if folder and job_id and os.path.isdir(os.path.join(folder, environment.STATE_FOLDER)):
        from pathlib import Path

        from . import state_folder

        state_folder.take_out(Path(folder), job_id)
        state_folder.hide_if_inside(Path(folder))


def _seed_numpy(module: object) -> None:
    from . import seeds

    seeds.seed_numpy(module)


def _seed_torch(module: object) -> None:
    from . import random_weights, seeds

    seeds.seed_torch(module)
    random_weights.follow_weights(module)


def _patch(module: object) -> None:
    if os.environ.get(environment.CHECKPOINT_FOLDER):
        _apply(_ADAPTERS[vars(module)["__name__"]], module)
    _apply(".step_targets", module)


def _apply(adapter: str, module: object) -> None:
    importlib.import_module(adapter, __package__).patch(module)

"""Keeps the paths that a `transformers.Trainer` reports as true as they are without the hook.

Trainer and its subclasses note where they have saved, as in `state.best_model_checkpoint`. The
hook's own checkpoints are temporary, and a resumed job may have another output folder.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import os
import re
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any

from .inspection import is_instance
from .user_code import user_classes

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextlib.contextmanager
def forgetting(folder: Path, *owners: Any) -> Iterator[None]:
    """Undo each change of an attribute that makes it name a path in `folder`."""
    earlier = [{name: _copied(value) for name, value in vars(owner).items()} for owner in owners]
    try:
        yield
    finally:
        for owner, before in zip(owners, earlier):
            attributes = vars(owner)
            for name in [name for name, value in attributes.items() if _names(value, folder)]:
                if name in before:
                    attributes[name] = before[name]
                else:
                    del attributes[name]


def _copied(value: Any) -> Any:
    """Copy a collection, unless that would run methods of the script."""
    is_plain = is_instance(value, (list, dict)) and not user_classes(type(value))
    return copy.copy(value) if is_plain else value


def _names(value: Any, folder: Path) -> bool:
    """Return whether a value is a path in a folder, or a collection with such a path."""
    if is_instance(value, (str, PurePath)):
        return str(folder) in str(value)
    if is_instance(value, dict):
        value = (*dict.keys(value), *dict.values(value))
    base: Any = list if is_instance(value, list) else tuple
    items = base.__iter__(value) if is_instance(value, base) else ()
    return any(_names(item, folder) for item in items if not is_instance(item, (list, dict)))


def checkpoints(output_dir: str, resumed: Path) -> list[Path]:
    """Return the script's checkpoints in a folder, up to the step of the one that is resumed."""
    last_step = _step(resumed) or 0
    found = Path(output_dir).glob("checkpoint-*")
    return sorted(path for path in found if (_step(path) or 0) <= last_step)


def _step(checkpoint: Path) -> int | None:
    match = re.fullmatch(r"checkpoint-([0-9]+)", checkpoint.name)
    return int(match[1]) if match else None


def noted_paths(trainer: Any) -> dict[str, str]:
    """Return the paths in the output folder that a subclass has added to `trainer.state`."""
    prefix = os.path.join(trainer.args.output_dir, "")
    saved = {field.name for field in dataclasses.fields(trainer.state)}
    return {
        name: value.removeprefix(prefix)
        for name, value in vars(trainer.state).items()
        if name not in saved and isinstance(value, str) and value.startswith(prefix)
    }


def restore_paths(trainer: Any, noted: dict[str, str]) -> None:
    """Point the noted paths and the best checkpoint into this attempt's output folder."""
    state = trainer.state
    best_step = getattr(state, "best_global_step", None)
    best = f"checkpoint-{best_step}" if best_step else state.best_model_checkpoint
    names = {**noted, "best_model_checkpoint": os.path.basename(best)} if best else noted
    for attribute, name in names.items():
        path = os.path.join(trainer.args.output_dir, name)
        setattr(state, attribute, path if os.path.exists(path) else None)

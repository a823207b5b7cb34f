"""Keeps the script's best checkpoints, which some scripts delete whenever they start.

A resumed training would otherwise choose its best model from the remaining steps only. Each best
checkpoint gets hard links in the call's folder, which cost no space while the original exists.
There is no copy where links fail, because a copy of a large model could outlast a scheduler's
grace period. A job that must avoid links gets copies, but only when the hook itself saves.

A best checkpoint is described by its `path`, as `Settings.stored_path` returns it, its `files` and
their `fingerprint`.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import checkpoint_files

if TYPE_CHECKING:
    from .settings import Settings

PREFIX = "best-"
_NAME_DIGITS = 16


def kept_name(best: dict[str, Any]) -> str:
    """Return the name of a best checkpoint's links in the call's folder."""
    return f"{PREFIX}{str(best['fingerprint'])[:_NAME_DIGITS]}"


def keep(
    settings: Settings, call_folder: Path, path: str, *, is_own_save: bool
) -> dict[str, Any] | None:
    """Keep a best checkpoint if possible, and return its description; None if it does not exist."""
    names = checkpoint_files.file_names(Path(path)) if path else []
    if not names:
        return None
    fingerprint = checkpoint_files.fingerprint(Path(path), names)
    best = {"path": settings.stored_path(path), "files": names, "fingerprint": fingerprint}
    kept = call_folder / kept_name(best)
    may_keep = is_own_save or not settings.avoids_links
    if may_keep and checkpoint_files.fingerprint(kept, names) != fingerprint:
        checkpoint_files.remove(kept)
        with contextlib.suppress(OSError):
            for name in names:
                _duplicate(settings, Path(path, name), kept / name)
    return best


def put_back(settings: Settings, call_folder: Path, best: dict[str, Any]) -> str:
    """Restore a best checkpoint's missing files. Return what is still wrong, if anything."""
    path, kept = settings.present_path(best["path"]), call_folder / kept_name(best)
    names = best["files"]
    is_missing = checkpoint_files.fingerprint(path, names) is None
    if is_missing and checkpoint_files.fingerprint(kept, names) == best["fingerprint"]:
        with contextlib.suppress(OSError):
            for name in names:
                if not os.path.lexists(path / name):
                    _duplicate(settings, kept / name, path / name, may_copy=True)
    found = checkpoint_files.fingerprint(path, names)
    if found is None:
        return f"its best checkpoint {path} is missing"
    if found != best["fingerprint"]:
        return f"its best checkpoint {path} has been overwritten"
    return ""


def _duplicate(settings: Settings, source: Path, target: Path, *, may_copy: bool = False) -> None:
    """Link a file, or copy it if the job avoids links. Raises `OSError`."""
    target.parent.mkdir(parents=True, exist_ok=True)
    if not settings.avoids_links:
        try:
            os.link(os.path.realpath(source), target)
            return
        except OSError:
            if not may_copy:
                raise
    partial = target.with_name(f".{target.name}.partial")
    try:
        shutil.copy2(source, partial)
        partial.rename(target)
    finally:
        checkpoint_files.remove(partial)

"""Keeps the hook's files out of the checkpoint folder while the job runs.

The checkpoint folder, `out`, is usually the script's output folder, which the script lists and
publishes. So a running job has its files in `.out.esnode`, beside that folder. Between attempts
they are in `out/.esnode`, where a copy of the folder includes them, and where older versions of the
hook look for them. Both moves are renames within one file system.
"""

from __future__ import annotations

import contextlib
import functools
import os
from pathlib import Path
from typing import Any

from .formats import STATE_FOLDER, job_folder_name

_NAME_BYTES_MAX = 255


def inside(checkpoint_folder: Path) -> Path:
    """Return the folder that holds the files of stopped jobs."""
    return checkpoint_folder / STATE_FOLDER


def beside(checkpoint_folder: Path) -> Path:
    """Return the folder that holds the files of running jobs."""
    real = Path(os.path.realpath(checkpoint_folder))
    return real.parent / f".{real.name}{STATE_FOLDER}"


def in_use(checkpoint_folder: Path, job_id: str) -> Path:
    """Return the folder that holds a job's folder now, or is to hold it."""
    name = job_folder_name(job_id)
    if not os.path.isdir(inside(checkpoint_folder) / name) and _has_room_beside(checkpoint_folder):
        return beside(checkpoint_folder)
    return inside(checkpoint_folder)


def take_out(checkpoint_folder: Path, job_id: str) -> None:
    """Move a job's files out of the checkpoint folder, if possible. Safe to call concurrently."""
    if _has_room_beside(checkpoint_folder):
        _move_job(inside(checkpoint_folder), beside(checkpoint_folder), job_id)


def put_back(checkpoint_folder: Path, job_id: str) -> None:
    """Reverse `take_out`. Call this only when no process of the job will save again."""
    _move_job(beside(checkpoint_folder), inside(checkpoint_folder), job_id)


def hide_if_inside(checkpoint_folder: Path) -> None:
    """Keep files that cannot move out of `os.listdir`, by which scripts refuse a used folder."""
    if not _has_room_beside(checkpoint_folder):
        # A function would become a method where a class stores `os.listdir`.
        vars(os)["listdir"] = functools.partial(_list_others, os.listdir)
        os.supports_fd.add(os.listdir)


def _list_others(original: Any, path: Any = None) -> list[Any]:
    return [name for name in original(path) if name != STATE_FOLDER]


def _has_room_beside(checkpoint_folder: Path) -> bool:
    """Return whether a folder beside it is writable, and on the same storage."""
    folder = beside(checkpoint_folder)
    existing = next(path for path in (folder, *folder.parents) if os.path.exists(path))
    return (
        len(os.fsencode(folder.name)) <= _NAME_BYTES_MAX
        and not os.path.ismount(os.path.realpath(checkpoint_folder))
        and os.access(existing, os.W_OK | os.X_OK)
    )


def _move_job(source: Path, target: Path, job_id: str) -> None:
    name = job_folder_name(job_id)
    with contextlib.suppress(OSError):
        if (source / name).is_dir() and not source.is_symlink():
            target.mkdir(parents=True, exist_ok=True)
            try:
                _merge(source / name, target / name)
            finally:
                for folder in (source, target):
                    with contextlib.suppress(OSError):
                        folder.rmdir()


def _merge(source: Path, target: Path) -> None:
    """Rename a file or folder. A folder exists twice if a killed attempt has left its files."""
    if target.is_dir() and not source.is_symlink():
        for path in list(source.iterdir()):
            with contextlib.suppress(FileNotFoundError):  # another process has moved it
                _merge(path, target / path.name)
        source.rmdir()
    else:
        source.replace(target)

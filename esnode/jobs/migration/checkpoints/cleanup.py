"""Safe removal of user-controlled job directories. All calls block.

Each directory is first renamed into a trash directory that only the agent can write to. Removal
therefore follows no symlinks, crosses no mounts and has no depth limit.
"""

import contextlib
import os
import secrets
import stat
from collections.abc import Callable, Collection
from pathlib import Path

from esnode.jobs.migration.checkpoints.errors import translate_os_errors
from esnode.jobs.migration.checkpoints.safe_open import FOLDER_MODE, TreeLocation, opened_folder
from esnode.jobs.process.ended_folders import has_entries

TRASH = ".gone"
"""The trash directory. Leftovers from a crash are deleted by the next removal."""


def remove_tree(path: Path) -> None:
    """Remove a tree if it exists. Its parent must be writable only by the agent.

    Raises:
        OSError: part of the tree remains in the trash directory.
    """
    _move_to_trash(path)
    _empty(path.with_name(TRASH))


def remove_folders(
    folder: Path,
    is_forgotten: Callable[[str], bool],
    *,
    unchanged_since_unix_seconds: float,
    spared: Collection[str] = (),
) -> tuple[str, ...]:
    """Remove the directories of expired jobs and return their names.

    Recently modified directories are kept, in case the journal was moved away. A subdirectory in
    `spared` stays until it is empty, because it holds the only copy of a job's results.

    Raises:
        CheckpointRefused: an entry could not be removed; the others were.
    """
    removed = []
    with translate_os_errors(folder):
        for name in sorted(os.listdir(folder)):
            if not is_forgotten(name):
                continue
            status = os.stat(folder / name, follow_symlinks=False)
            is_old = status.st_mtime < unchanged_since_unix_seconds
            if not (stat.S_ISDIR(status.st_mode) and is_old):
                continue
            if filled := {inner for inner in spared if has_entries(folder / name / inner)}:
                for inner in set(os.listdir(folder / name)) - filled - {TRASH}:
                    remove_tree(folder / name / inner)
            else:
                _move_to_trash(folder / name)
                removed.append(name)
        _empty(folder / TRASH)
    return tuple(removed)


def _move_to_trash(path: Path) -> None:
    if os.path.lexists(path):
        trash = path.with_name(TRASH)
        trash.mkdir(mode=FOLDER_MODE, exist_ok=True)
        if os.geteuid() != 0 and path.is_dir() and not path.is_symlink():
            path.chmod(FOLDER_MODE)  # without root, moving a directory needs write access
        path.rename(trash / secrets.token_hex(8))


def _empty(trash: Path) -> None:
    first_error: OSError | None = None
    try:
        with opened_folder(TreeLocation(base=trash.parent), trash.name) as top:
            waiting = os.listdir(top)
            while waiting:
                try:
                    waiting += _remove_entry(waiting.pop(), top)
                except FileNotFoundError:
                    continue  # already removed by an abandoned thread
                except OSError as error:
                    first_error = first_error or error
        trash.rmdir()
    except FileNotFoundError:
        return
    except OSError as error:
        raise first_error or error from None


def _remove_entry(name: str, trash: int) -> list[str]:
    """Remove one entry, moving its subdirectories into the trash; return their new names."""
    if not stat.S_ISDIR(os.stat(name, dir_fd=trash, follow_symlinks=False).st_mode):
        os.unlink(name, dir_fd=trash)
        return []
    os.chmod(name, FOLDER_MODE, dir_fd=trash)
    new_names = []
    with contextlib.ExitStack() as stack:
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
        folder = os.open(name, flags, dir_fd=trash)
        stack.callback(os.close, folder)
        for inner in os.listdir(folder):
            try:
                os.unlink(inner, dir_fd=folder)
            except IsADirectoryError:
                if os.geteuid() != 0:
                    os.chmod(inner, FOLDER_MODE, dir_fd=folder)
                new_names.append(secrets.token_hex(8))
                os.rename(inner, new_names[-1], src_dir_fd=folder, dst_dir_fd=trash)
    os.rmdir(name, dir_fd=trash)
    return new_names

"""Folders of jobs, removed, whatever their users have made of them.

Its own file because the agent may remove everything, and somebody else chose what lies there. What
goes is first renamed into a folder that only the agent can write to, and each folder within it in
turn: so no link is followed, nothing that is mounted there is gone through, and no depth is too
much. Everything here blocks: call it in threads.
"""

import contextlib
import os
import secrets
import stat
from collections.abc import Callable
from pathlib import Path

from esnode.migration.checkpoints.errors import lines_for
from esnode.migration.checkpoints.safe_open import FOLDER_MODE, Place, opened_folder

HEAP = ".gone"
"""Beside what is removed; what a killed agent left in it goes with the next removal."""


def remove_tree(path: Path) -> None:
    """Remove what is there, if anything is; only the agent can write to the folder that it is in.

    Raises:
        OSError: not all of it can be removed; it is out of the way.
    """
    _set_aside(path)
    _empty(path.with_name(HEAP))


def remove_folders(
    folder: Path, is_forgotten: Callable[[str], bool], *, unchanged_since_unix_seconds: float
) -> tuple[str, ...]:
    """Remove those folders in this one whose names are forgotten; the names of what went.

    What was changed since then stays: a journal that was moved away knows none, and whoever did
    that has as long to think of it.

    Raises:
        CheckpointRefused: something cannot be removed. The rest has gone.
    """
    gone = []
    with lines_for(folder):
        for name in sorted(os.listdir(folder)):
            if not is_forgotten(name):
                continue
            status = os.stat(folder / name, follow_symlinks=False)
            is_old = status.st_mtime < unchanged_since_unix_seconds
            if stat.S_ISDIR(status.st_mode) and is_old:
                _set_aside(folder / name)
                gone.append(name)
        _empty(folder / HEAP)
    return tuple(gone)


def _set_aside(path: Path) -> None:
    if os.path.lexists(path):
        heap = path.with_name(HEAP)
        heap.mkdir(mode=FOLDER_MODE, exist_ok=True)
        if os.geteuid() != 0 and path.is_dir() and not path.is_symlink():
            path.chmod(FOLDER_MODE)  # who is not root moves only folders that he can write to
        path.rename(heap / secrets.token_hex(8))


def _empty(heap: Path) -> None:
    refused: OSError | None = None
    try:
        with opened_folder(Place(base=heap.parent), heap.name) as top:
            waiting = os.listdir(top)
            while waiting:
                try:
                    waiting += _take_apart(waiting.pop(), top)
                except FileNotFoundError:
                    continue  # by a thread that was given up and goes on after all
                except OSError as error:
                    refused = refused or error
        heap.rmdir()
    except FileNotFoundError:
        return
    except OSError as error:
        raise refused or error from None


def _take_apart(name: str, heap: int) -> list[str]:
    """Remove one thing; the folders that were in it lie in the heap then, under these names."""
    if not stat.S_ISDIR(os.stat(name, dir_fd=heap, follow_symlinks=False).st_mode):
        os.unlink(name, dir_fd=heap)
        return []
    os.chmod(name, FOLDER_MODE, dir_fd=heap)
    found = []
    with contextlib.ExitStack() as stack:
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
        folder = os.open(name, flags, dir_fd=heap)
        stack.callback(os.close, folder)
        for inner in os.listdir(folder):
            try:
                os.unlink(inner, dir_fd=folder)
            except IsADirectoryError:
                if os.geteuid() != 0:  # as above
                    os.chmod(inner, FOLDER_MODE, dir_fd=folder)
                found.append(secrets.token_hex(8))
                os.rename(inner, found[-1], src_dir_fd=folder, dst_dir_fd=heap)
    os.rmdir(name, dir_fd=heap)
    return found

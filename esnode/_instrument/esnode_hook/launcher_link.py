"""The files through which `esnode instrument` and the training processes of its node talk."""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

REQUEST_FILE = "request.json"
LOCK_FILE = "training.lock"
"""A process holds a shared lock on this file while it can answer a request."""
EXITED_FILE = "exited"
"""Exists once a process has saved and is exiting."""


class TrainingLock:
    """A POSIX lock: the kernel releases it at exit, and DataLoader workers do not inherit it."""

    def __init__(self, launcher_folder: Path | None) -> None:
        self._folder = launcher_folder
        self._descriptor: int | None = None

    def acquire(self) -> None:
        """Tell the launcher, if there is one, that this process answers requests."""
        if self._folder is None or self._descriptor is not None:
            return
        import fcntl  # imported late: Windows lacks it

        with contextlib.suppress(OSError):  # a container may hide the folder
            self._descriptor = os.open(self._folder / LOCK_FILE, os.O_RDONLY)
            fcntl.lockf(self._descriptor, fcntl.LOCK_SH)

    def release(self) -> None:
        """Tell the launcher that this process no longer answers requests."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def is_training(launcher_folder: Path) -> bool:
    """Return whether any process holds a `TrainingLock`."""
    import fcntl  # imported late: Windows lacks it

    try:
        with (launcher_folder / LOCK_FILE).open("r+b") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        return True
    except OSError:
        return False
    return False


def mark_exited(launcher_folder: Path | None) -> None:
    """Tell the launcher, if there is one, that the exit which follows was requested."""
    if launcher_folder is not None:
        with contextlib.suppress(OSError):
            (launcher_folder / EXITED_FILE).touch()

"""Free space and `syncfs`. Both calls block."""

import ctypes
import os
from pathlib import Path

from esnode.jobs.migration.checkpoints.errors import translate_os_errors
from esnode.jobs.migration.checkpoints.safe_open import TreeLocation, opened_folder


def free_bytes(folder: Path) -> int:
    """Return the bytes available to unprivileged users."""
    status = os.statvfs(folder)
    return status.f_bavail * status.f_frsize


def sync_file_system(place: TreeLocation) -> None:
    """Flush the file system of `place` with syncfs(2), which reports errors since Linux 5.8."""
    with translate_os_errors(place), opened_folder(place) as folder:
        library = ctypes.CDLL(None, use_errno=True)
        if int(library.syncfs(folder)) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

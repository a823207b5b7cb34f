"""What a file system has room for, and putting on it what it still holds in memory.

Its own file because `syncfs` is not in the standard library. Both block: call them in threads.
"""

import ctypes
import os
from pathlib import Path

from esnode.migration.checkpoints.errors import lines_for
from esnode.migration.checkpoints.safe_open import Place, opened_folder


def free_bytes(folder: Path) -> int:
    """What may still be written there, by somebody who is not root."""
    status = os.statvfs(folder)
    return status.f_bavail * status.f_frsize


def sync_file_system(place: Place) -> None:
    """Everything that was written to the file system of this folder is on disk when it returns.

    Source: syncfs(2); since Linux 5.8 it reports what could not be written.
    """
    with lines_for(place), opened_folder(place) as folder:
        library = ctypes.CDLL(None, use_errno=True)
        if int(library.syncfs(folder)) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

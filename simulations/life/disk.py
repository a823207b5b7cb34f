"""The faults of a server's disk. They strike in `fsync`, which every durable write ends with."""

import errno
import os
import stat
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class Disk:
    """Stands in for `os.fsync` of one server."""

    def __init__(self) -> None:
        self.is_full = False
        self.on_sync: Callable[[Path], None] = lambda path: None
        """Receives each file that is written but not yet durable."""

    def sync(self, descriptor: int) -> None:
        """With delayed allocation, a full file system accepts a write and then fails here."""
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            return
        if self.is_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.on_sync(Path(f"/proc/self/fd/{descriptor}").readlink())

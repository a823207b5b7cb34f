"""Appends to JSON-lines logs. Files have mode 0600 and one writer; errors are `OSError`."""

import contextlib
import os
import stat
from functools import partial
from pathlib import Path

from cluster.base import system
from cluster.base.files import FILE_MODE, sync_folder, write_all
from cluster.base.reserve import add_log, append_with_reserve


def open_log(path: Path) -> int:
    """Open or create a log and return its descriptor. Symlinks, pipes and devices are rejected."""
    flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | system.NOFOLLOW | system.NONBLOCK
    descriptor = system.open_file(path, flags, FILE_MODE)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(0, f"{path.name} is not a file")
    return descriptor


def is_full(path: Path, added_bytes: int, bytes_max: int) -> bool:
    """Whether the log must be rotated before an append. An empty log is never full."""
    try:
        status = path.lstat()
    except FileNotFoundError:
        return False
    return stat.S_ISREG(status.st_mode) and status.st_size > max(0, bytes_max - added_bytes)


def append_lines(path: Path, lines: bytes, *, fsync: bool, bytes_max: int | None = None) -> None:
    """Append all lines or none. A log that would exceed `bytes_max` is first renamed to `.1`.

    On a full disk, a write with `fsync` uses the reserve of its state directory.
    """
    if bytes_max is not None and is_full(path, len(lines), bytes_max):
        path.replace(path.with_name(f"{path.name}.1"))
    if fsync:
        add_log(path)
        append_with_reserve(path, partial(_append, path, lines, fsync=True), len(lines))
    else:
        _append(path, lines, fsync=False)


def _append(path: Path, lines: bytes, *, fsync: bool) -> None:
    with open(open_log(path), "rb", buffering=0) as file:
        descriptor = file.fileno()
        size = file.seek(0, os.SEEK_END)
        if size and system.read_at(descriptor, 1, size - 1) != b"\n":
            lines = b"\n" + lines  # terminate a line that a crash left incomplete
        try:
            write_all(descriptor, lines)
            if fsync:
                os.fsync(descriptor)
                if not size:
                    sync_folder(path.parent)
        except OSError:
            with contextlib.suppress(OSError):
                os.ftruncate(descriptor, size)
            raise

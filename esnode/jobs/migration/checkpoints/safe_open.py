"""File access below a trusted base directory, without following symlinks.

A job can modify its tree while the privileged agent walks it, so each component is opened relative
to its parent. Descriptors are not cached, so an abandoned thread cannot use a recycled one.
"""

import contextlib
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused, escape_name

FOLDER_MODE = 0o700
FILE_MODE = 0o600
_FOLDER = os.O_RDONLY | system.DIRECTORY
_READ_BYTES_MAX = 1024 * 1024
_WRITE_PARTS_MAX = 512
"""Below IOV_MAX (1024)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TreeLocation:
    """The location of a directory tree."""

    base: Path
    """Trusted path, chosen by the operator or the agent."""
    within: str = ""
    """Untrusted path below `base`, resolved without following symlinks."""
    is_workdir: bool = False
    """The tree is a job's whole private directory, for which `scan_tree` has wider rules."""

    def __str__(self) -> str:
        return str(self.base / self.within) if self.within else str(self.base)


@dataclass(frozen=True, slots=True, kw_only=True)
class FileFingerprint:
    """File metadata used to detect modification."""

    device: int
    inode: int
    size_bytes: int
    modified_nanoseconds: int


def file_fingerprint(status: os.stat_result) -> FileFingerprint:
    """Return the fingerprint of a stat result."""
    return FileFingerprint(
        device=status.st_dev,
        inode=status.st_ino,
        size_bytes=status.st_size,
        modified_nanoseconds=status.st_mtime_ns,
    )


@contextlib.contextmanager
def opened_folder(place: TreeLocation, path: str = "") -> Iterator[int]:
    """Open a directory below `place` and yield its descriptor."""
    descriptor = os.open(place.base, _FOLDER)
    try:
        for name in f"{place.within}/{path}".split("/"):
            if name:
                deeper = os.open(name, _FOLDER | os.O_NOFOLLOW, dir_fd=descriptor)
                os.close(descriptor)
                descriptor = deeper
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def opened_file(place: TreeLocation, path: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    """Open a regular file below `place`. Raises `CheckpointRefused` for other file types."""
    parent, _, name = path.rpartition("/")
    with opened_folder(place, parent) as folder:
        # O_NONBLOCK: a FIFO must not block the thread.
        open_flags = flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        descriptor = os.open(name, open_flags, FILE_MODE, dir_fd=folder)
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise CheckpointRefused(f"{escape_name(f'{place}/{path}')}: is not a plain file")
        yield descriptor
    finally:
        os.close(descriptor)


def read_range(descriptor: int, offset_bytes: int, size_bytes: int) -> Iterator[bytes]:
    """Yield a byte range in blocks, stopping early at end of file."""
    end_bytes = offset_bytes + size_bytes
    while offset_bytes < end_bytes:
        data = os.pread(descriptor, min(_READ_BYTES_MAX, end_bytes - offset_bytes), offset_bytes)
        if not data:
            return
        yield data
        offset_bytes += len(data)


def write_range(descriptor: int, offset_bytes: int, data: bytes | memoryview) -> None:
    """Write all data at an offset, retrying short writes."""
    view = memoryview(data)
    while view:
        written = os.pwrite(descriptor, view, offset_bytes)
        view = view[written:]
        offset_bytes += written


def write_parts(descriptor: int, offset_bytes: int, parts: Sequence[memoryview]) -> None:
    """Write buffers consecutively at an offset, without joining them."""
    for first in range(0, len(parts), _WRITE_PARTS_MAX):
        batch = parts[first : first + _WRITE_PARTS_MAX]
        size_bytes = sum(map(len, batch))
        written = os.pwritev(descriptor, batch, offset_bytes)
        if written < size_bytes:  # disk nearly full; writing the rest raises the error
            write_range(descriptor, offset_bytes + written, b"".join(batch)[written:])
        offset_bytes += size_bytes

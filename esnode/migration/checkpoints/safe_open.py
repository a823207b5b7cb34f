"""Files and folders below a place, opened without following any symbolic link.

Its own file because a job may change its folders while the agent, which may read everything, walks
through them: each name is opened in the folder before it, and a link in the way is an error. Every
function opens anew and closes behind itself, so that a thread that was given up never uses a number
that means another file by now.
"""

import contextlib
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.migration.checkpoints.errors import CheckpointRefused, shown

FOLDER_MODE = 0o700
FILE_MODE = 0o600
_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_ONCE_BYTES = 1024 * 1024
_PARTS_ONCE_MAX = 512
"""Below what any kernel takes in one call (IOV_MAX, 1024)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """Where a tree lies."""

    base: Path
    """Chosen by the operator or by the agent: believed."""
    within: str = ""
    """A path below it that somebody else can change: walked name by name, no link followed."""

    def __str__(self) -> str:
        return str(self.base / self.within) if self.within else str(self.base)


@dataclass(frozen=True, slots=True, kw_only=True)
class Mark:
    """What changes if a file does."""

    device: int
    inode: int
    size_bytes: int
    modified_nanoseconds: int


def mark_of(status: os.stat_result) -> Mark:
    """What a file is now."""
    return Mark(
        device=status.st_dev,
        inode=status.st_ino,
        size_bytes=status.st_size,
        modified_nanoseconds=status.st_mtime_ns,
    )


@contextlib.contextmanager
def opened_folder(place: Place, path: str = "") -> Iterator[int]:
    """The folder at a path below a place."""
    held = os.open(place.base, _FOLDER)
    try:
        for name in f"{place.within}/{path}".split("/"):
            if name:
                deeper = os.open(name, _FOLDER | os.O_NOFOLLOW, dir_fd=held)
                os.close(held)
                held = deeper
        yield held
    finally:
        os.close(held)


@contextlib.contextmanager
def opened_file(place: Place, path: str, flags: int = os.O_RDONLY) -> Iterator[int]:
    """The plain file at a path below a place; anything else there is an error.

    Raises:
        CheckpointRefused: it is no plain file.
    """
    above, _, name = path.rpartition("/")
    with opened_folder(place, above) as folder:
        # Without waiting: a pipe in the place of a file must not hold the thread.
        wanted = flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        descriptor = os.open(name, wanted, FILE_MODE, dir_fd=folder)
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise CheckpointRefused(f"{shown(f'{place}/{path}')}: is not a plain file")
        yield descriptor
    finally:
        os.close(descriptor)


def read_range(descriptor: int, offset_bytes: int, size_bytes: int) -> Iterator[bytes]:
    """A range of a file, a piece at a time; less where the file ends before."""
    end_bytes = offset_bytes + size_bytes
    while offset_bytes < end_bytes:
        data = os.pread(descriptor, min(_ONCE_BYTES, end_bytes - offset_bytes), offset_bytes)
        if not data:
            return
        yield data
        offset_bytes += len(data)


def write_range(descriptor: int, offset_bytes: int, data: bytes | memoryview) -> None:
    """All of it at this offset, however many calls that takes."""
    view = memoryview(data)
    while view:
        written = os.pwrite(descriptor, view, offset_bytes)
        view = view[written:]
        offset_bytes += written


def write_parts(descriptor: int, offset_bytes: int, parts: Sequence[memoryview]) -> None:
    """All of these, one behind the other from this offset on, without joining them first."""
    for first in range(0, len(parts), _PARTS_ONCE_MAX):
        some = parts[first : first + _PARTS_ONCE_MAX]
        size_bytes = sum(map(len, some))
        written = os.pwritev(descriptor, some, offset_bytes)
        if written < size_bytes:  # the disk is nearly full: what is left says so by itself
            write_range(descriptor, offset_bytes + written, b"".join(some)[written:])
        offset_bytes += size_bytes

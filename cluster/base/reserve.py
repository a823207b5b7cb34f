"""Disk blocks and inodes that stay available for durable writes when the file system is full.

A process that retries its writes takes freed space within microseconds, so freeing a large file on
ENOSPC is not enough. The reserve therefore has two parts that never pass through the free list:

- *spares* are empty files with preallocated blocks. A file is replaced by writing into a spare,
  and the replaced file becomes a spare in turn;
- each log has *headroom*: preallocated blocks after its end.

Only where neither helps are spares deleted to make room. All calls block.
"""

import contextlib
import errno
import os
import stat
import threading
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from cluster.base import system

FOLDER = "reserve"
"""In the state directory."""
SPARE_BYTES = 32 * 1024
SPARES_MAX = 256
HEADROOM_BYTES = 256 * 1024
SHARE_MAX = 0.05
"""The spares take at most this fraction of the file system's blocks and inodes."""
WRITE_BYTES_MAX = 1024 * 1024
"""A larger write gets no room, because it would use up the reserve."""
_WRITE_ATTEMPTS = 3
_PRIVATE_MODE = 0o600
_STAT_BLOCK_BYTES = 512
_FULL = (errno.ENOSPC, errno.EDQUOT)

_reserves: dict[Path, DiskReserve] = {}
"""By state directory. A simulation runs several agents in one process."""


class _Spare(NamedTuple):
    allocated_bytes: int
    path: Path


class DiskReserve:
    """The reserve of one state directory. It is empty until `refill` is called."""

    def __init__(self, state_folder: Path) -> None:
        self._state_folder = state_folder
        self._folder = state_folder / FOLDER
        self._logs: set[Path] = set()
        self._lock = threading.Lock()
        self._is_complete = False

    def add_log(self, path: Path) -> None:
        """Give a log headroom from the next `refill` on."""
        self._logs.add(path)

    def refill(self) -> None:
        """Allocate what is missing, unless that would take most of the free space."""
        with self._lock, contextlib.suppress(OSError):
            disk = system.statvfs(str(self._state_folder))
            count = _spares_count(disk)
            has_inodes = not disk.f_files or disk.f_favail >= 2 * count
            if not has_inodes or disk.f_bavail * disk.f_frsize < 2 * count * SPARE_BYTES:
                return
            if not self._is_complete or not self._folder.exists():
                self._folder.mkdir(mode=0o700, exist_ok=True)
                system.sync_folder(self._folder)  # as in `replace_with_spare`
                for number in range(count):
                    # Truncation drops the content of a file that has become a spare.
                    _preallocate(self._folder / str(number), SPARE_BYTES, os.O_CREAT | os.O_TRUNC)
                self._is_complete = True
            for path in tuple(self._logs):
                with contextlib.suppress(FileNotFoundError):
                    _preallocate(path, min(HEADROOM_BYTES, count * SPARE_BYTES // 8))

    def make_room(self, size_bytes: int, inodes_count: int, *, kept_ratio: float = 0.0) -> None:
        """Delete spares until this much is free, but keep `kept_ratio` of a complete reserve."""
        with self._lock, contextlib.suppress(OSError):
            disk = system.statvfs(str(self._state_folder))
            missing_bytes = size_bytes - disk.f_bavail * disk.f_frsize
            missing_inodes = inodes_count - disk.f_favail if disk.f_files else 0
            if missing_bytes > 0 or missing_inodes > 0:
                self._release(missing_bytes, missing_inodes, int(kept_ratio * _spares_count(disk)))

    def retry_write(self, write: Callable[[], None], size_bytes: int) -> bool:
        """Delete spares and repeat a write that found no space; return whether it succeeded."""
        for _ in range(_WRITE_ATTEMPTS if size_bytes <= WRITE_BYTES_MAX else 0):
            with self._lock:
                if not self._release(size_bytes, 1, kept_count=0):
                    return False
            try:
                write()
            except OSError as error:
                if error.errno not in _FULL:
                    raise
            else:
                return True
        return False

    def replace_with_spare(self, path: Path, content: bytes, mode: int) -> bool:
        """Atomically replace a file without allocating; return False if no spare can do that."""
        with self._lock:
            fitting = [spare for spare in self._spares() if spare.allocated_bytes >= len(content)]
            if not fitting:
                return False
            self._is_complete = False
            spare = fitting[0].path
            try:
                # An earlier exchange must be durable before the replaced content is overwritten.
                system.sync_folder(self._folder)
                _overwrite(spare, content, mode)
                if not (_may_become_spare(path) and _exchange(spare, path)):
                    spare.replace(path)
            except OSError:
                return False
            return True

    def _spares(self) -> list[_Spare]:
        """Return the spares, smallest first."""
        try:
            return sorted(
                _Spare(path.lstat().st_blocks * _STAT_BLOCK_BYTES, path)
                for path in self._folder.iterdir()
            )
        except OSError:
            return []

    def _release(self, size_bytes: int, inodes_count: int, kept_count: int) -> bool:
        """Delete spares, largest first; return whether any was deleted."""
        spares = self._spares()
        count = len(spares)
        while len(spares) > kept_count and (size_bytes > 0 or inodes_count > 0):
            spare = spares.pop()
            self._is_complete = False
            spare.path.unlink(missing_ok=True)
            size_bytes -= spare.allocated_bytes
            inodes_count -= 1
        return len(spares) < count


def register(state_folder: Path) -> None:
    """Let writes below a state directory use its reserve. The caller has locked the directory."""
    if system.IS_LINUX:
        _reserves[state_folder] = DiskReserve(state_folder)


def unregister(state_folder: Path) -> None:
    """Undo `register`. The spares stay on disk for the next agent."""
    _reserves.pop(state_folder, None)


def reserve_of(path: Path) -> DiskReserve | None:
    """Return the reserve of the state directory that is or contains `path`."""
    if not _reserves:
        return None
    return next((_reserves[one] for one in (path, *path.parents) if one in _reserves), None)


def reserve_for(error: OSError, path: Path) -> DiskReserve | None:
    """Return the reserve that can help a write which failed with this error."""
    return reserve_of(path) if error.errno in _FULL else None


def add_log(path: Path) -> None:
    """Keep headroom for a log, if it is in a state directory."""
    if reserve := reserve_of(path):
        reserve.add_log(path)


def append_with_reserve(path: Path, append: Callable[[], None], size_bytes: int) -> None:
    """Call `append`, which must change nothing if it fails, and make room if the disk is full."""
    try:
        append()
    except OSError as error:
        reserve = reserve_for(error, path)
        if reserve is None or not reserve.retry_write(append, size_bytes):
            raise


def _spares_count(disk: os.statvfs_result) -> int:
    """A file system that allocates inodes on demand reports none."""
    by_blocks = SHARE_MAX * disk.f_blocks * disk.f_frsize / SPARE_BYTES
    by_inodes = SHARE_MAX * disk.f_files if disk.f_files else SPARES_MAX
    return int(min(SPARES_MAX, by_blocks, by_inodes))


def _preallocate(path: Path, size_bytes: int, flags: int = 0) -> None:
    """Allocate blocks after a file's end, once half of them are used. The size stays as it is."""
    descriptor = os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC | flags, _PRIVATE_MODE)
    try:
        status = os.fstat(descriptor)
        if status.st_blocks * _STAT_BLOCK_BYTES - status.st_size < size_bytes // 2:
            _allocate(descriptor, status.st_size, size_bytes)
    finally:
        os.close(descriptor)


def _allocate(descriptor: int, offset: int, size_bytes: int) -> None:
    """Call fallocate(2) with FALLOC_FL_KEEP_SIZE, which `os.posix_fallocate` cannot pass."""
    import ctypes

    keep_size = 1
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.fallocate(descriptor, keep_size, ctypes.c_int64(offset), ctypes.c_int64(size_bytes)):
        number = ctypes.get_errno()
        if number != errno.EOPNOTSUPP:  # otherwise a spare holds only an inode
            raise OSError(number, os.strerror(number))


def _exchange(first: Path, second: Path) -> bool:
    """Swap two files with renameat2(2); return False if the system cannot."""
    import ctypes

    current_folder = -100  # AT_FDCWD
    exchange = 2  # RENAME_EXCHANGE
    rename = getattr(ctypes.CDLL(None), "renameat2", None)
    return rename is not None and not rename(
        current_folder, os.fsencode(first), current_folder, os.fsencode(second), exchange
    )


def _overwrite(path: Path, content: bytes, mode: int) -> None:
    with path.open("r+b") as file:
        file.write(content)
        file.flush()
        if os.fstat(file.fileno()).st_size > len(content):  # truncation frees preallocated blocks
            file.truncate()
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())


def _may_become_spare(path: Path) -> bool:
    """Another user may have a public file open, and would then read the spare's next content."""
    try:
        status = path.lstat()
    except FileNotFoundError:
        return False
    is_private = status.st_mode == stat.S_IFREG | _PRIVATE_MODE and status.st_uid == os.geteuid()
    return is_private and status.st_nlink == 1

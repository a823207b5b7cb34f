"""Crash-safe file operations for the simulated machine's store. These raise `OSError`."""

import contextlib
import errno
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from cluster.base import system
from cluster.base.files import atomic_write

LOCK_ATTEMPTS = 500
LOCK_PAUSE_SECONDS = 0.01
"""A change takes milliseconds, so a 5 s wait implies a stopped lock holder."""


class LockedTooLong(Exception):
    """Timed out waiting for another process's lock."""


def fingerprint(path: Path) -> tuple[int, int, int]:
    """Return (mtime, size, inode), or zeros if the file is missing."""
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return (0, 0, 0)
    return (status.st_mtime_ns, status.st_size, status.st_ino)


def open_to_read(path: Path) -> BinaryIO:
    """Open a regular file without blocking on a FIFO.

    Raises:
        OSError: the open failed or the file is not regular.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    mode = os.fstat(descriptor).st_mode
    if not stat.S_ISREG(mode):
        os.close(descriptor)
        if stat.S_ISDIR(mode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
        raise OSError(errno.EINVAL, "Not a regular file")
    return os.fdopen(descriptor, "rb")


@contextlib.contextmanager
def exclusive_lock(path: Path, *, attempts: int = LOCK_ATTEMPTS) -> Iterator[None]:
    """Hold an exclusive file lock, which the kernel releases on process exit.

    Waiters hold a turnstile lock, so that a busy writer cannot starve them.

    Raises:
        LockedTooLong: the wait timed out.
    """
    turn = path.with_name(path.name + ".turn")
    with _locked_file(turn, attempts) as turnstile, _locked_file(path, attempts):
        os.close(turnstile.pop())
        yield


@contextlib.contextmanager
def _locked_file(path: Path, attempts: int) -> Iterator[list[int]]:
    """Lock a file. A caller that pops the descriptor from the list must close it."""
    descriptors = [os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)]
    try:
        for _ in range(attempts):
            try:
                system.lock_file(descriptors[0])
            except BlockingIOError:
                time.sleep(LOCK_PAUSE_SECONDS)
            else:
                break
        else:
            raise LockedTooLong(f"for {attempts * LOCK_PAUSE_SECONDS:g} s")
        yield descriptors
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def append_durably(path: Path, text: bytes, *, at: int) -> None:
    """Truncate to `at`, append and sync. A failed append is rolled back."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.ftruncate(descriptor, at)
        try:
            written = 0
            while written < len(text):
                written += os.pwrite(descriptor, text[written:], at + written)
            os.fdatasync(descriptor)
        except OSError:
            os.ftruncate(descriptor, at)
            raise
    finally:
        os.close(descriptor)


def replace_whole(path: Path, text: bytes) -> None:
    """Replace a file atomically, without fsync: the history can rebuild it."""
    atomic_write(path, text, fsync=False)

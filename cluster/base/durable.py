"""What must outlive the process: an append-only log of records, and a number that only grows.

Its own file because each promise is about a crash. A record is on disk when `append` returns; a
torn or damaged tail is cut at the next start, kept aside, and reported. Damage elsewhere costs what
it hit, where each record stands by itself; else the log is refused. The epoch is written in place,
in two slots of which at least one is whole at any time, in blocks that exist from the first start
on, so that a full disk does not keep a node from restarting. A file of a later format is refused in
one line and left alone. It must not know what a record says.
"""

import contextlib
import errno
import os
import re
import struct
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from cluster.base.files import atomic_write, sync_folder
from cluster.base.log_records import frame, holds_record, salvage, split
from cluster.base.structs import dataclass

FILE_MODE = 0o600
_FORMAT = 1
_FIRST_LINE = re.compile(rb"esnode [a-z-]+ \d+\n")
_CHANGED_BYTES_MAX = 2
"""A first line that differs by more from ours, and is one, is that of another kind."""
_SLOT_BYTES = 64
_SLOTS = 2
_EPOCH_MAGIC = b"esnode epoch 1\n"
_EPOCH = struct.Struct(">15sQI")


class DurableFailed(Exception):
    """The disk or the file refuses; one line: what, where, what to do."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """What a log held at its start."""

    records: tuple[bytes, ...]
    cut_bytes: int
    """How much of a damaged tail was cut off; 0 for a whole log."""
    damaged_bytes: int = 0
    """Lost before that, with whole records behind them; still in the file, until `mend`."""


class RecordLog:
    """One append-only file."""

    def __init__(self, path: Path, kind: str, advice: str) -> None:
        """Open or make the log of a kind; read it with `load` before the first `append`.

        `advice` ends each line about a file that is not to be believed: what to do, and what it
        costs to move a file of this kind away.
        """
        self.path = path
        self._header = f"esnode {kind} {_FORMAT}\n".encode()
        self._advice = advice
        self._end_bytes = 0
        self._is_named = True
        """Whether the name of the file is known to be on disk."""

    def load(self, *, may_lose_records: bool) -> Kept:
        """All whole records; a damaged tail is cut, and kept beside the log.

        A write that was torn leaves nothing whole behind it. Where whole records follow the damage
        they had been on disk. A log begins with its first records: one without any has lost them.
        `may_lose_records` says that each record stands by itself, whatever its place: then those
        around the damage are had.

        Raises:
            DurableFailed: the file cannot be read, is not ours, is of a later version, or has lost
                what it may not lose. It is left as it is.
        """
        with _lines_for(self.path):
            if not self.path.exists():
                return Kept(records=(), cut_bytes=0)
            content = self.path.read_bytes()
            begin = self._find_begin(content, may_lose_records=may_lose_records)
            found = salvage(content, begin) if may_lose_records else split(content, begin)
            end = found.end
            if not may_lose_records and holds_record(content, end + 1):
                raise DurableFailed(
                    f"{self.path}: is damaged at byte {end}, and whole records follow: "
                    f"{self._advice}"
                )
            if not may_lose_records and not found.records:
                raise DurableFailed(f"{self.path}: has lost all that was in it: {self._advice}")
            self._end_bytes = end
            if end < len(content):
                self._cut(content[end:])
            return Kept(
                records=found.records,
                cut_bytes=len(content) - end,
                damaged_bytes=found.damaged_bytes,
            )

    def mend(self, kept: Kept) -> None:
        """Write a log anew without what was damaged; the file as it was is kept as `.damaged`.

        Raises:
            DurableFailed: the disk refuses; the log can be used as it is.
        """
        aside = self.path.with_name(f"{self.path.name}.damaged")
        with contextlib.suppress(OSError):  # what is in it cannot be read anyway
            aside.unlink(missing_ok=True)
            aside.hardlink_to(self.path)
        self.replace(one for one in kept.records if one)

    def append(self, records: Iterable[bytes]) -> None:
        """Add records; they are on disk when this returns, or none of them is.

        Raises:
            DurableFailed: the disk refuses.
        """
        data = frame(records)
        if not data:
            return
        if self._end_bytes == 0:
            try:
                self._begin(data)
            except DurableFailed:
                with contextlib.suppress(OSError):  # none of them is to be found later
                    self.path.unlink(missing_ok=True)
                self._end_bytes = 0
                raise
            return
        with _lines_for(self.path):
            descriptor = os.open(self.path, os.O_WRONLY | os.O_CLOEXEC)
            try:
                _write_at(descriptor, data, self._end_bytes)
            finally:
                os.close(descriptor)
            if not self._is_named:
                sync_folder(self.path.parent)
                self._is_named = True
            self._end_bytes += len(data)

    def replace(self, records: Iterable[bytes]) -> None:
        """Put these in the place of all records; after a crash it is one or the other.

        Raises:
            DurableFailed: the disk refuses.
        """
        self._begin(frame([*records, b""]))

    def _begin(self, data: bytes) -> None:
        """Write a whole file aside, and give it the log's name."""
        whole = self._header + data
        with _lines_for(self.path):
            atomic_write(self.path, whole)
            # The new file is the log from here on; appended records count once its name is on disk.
            self._end_bytes, self._is_named = len(whole), False
            sync_folder(self.path.parent)
            self._is_named = True

    def _find_begin(self, content: bytes, *, may_lose_records: bool) -> int:
        """Where the records begin: at 0 where the first line itself is damaged."""
        size = len(self._header)
        if self._header.startswith(content[:size]):
            return size  # also one that is torn in its first line: nothing was kept yet
        first_line = _FIRST_LINE.match(content)
        stem = self._header[: self._header.rindex(b" ") + 1]
        if first_line is not None and content.startswith(stem):
            raise DurableFailed(
                f"{self.path}: was written by a later version (run that one): {self._advice}"
            )
        changed_count = sum(one != other for one, other in zip(content, self._header, strict=False))
        is_foreign = first_line is not None and changed_count > _CHANGED_BYTES_MAX
        if may_lose_records and not is_foreign and holds_record(content, 1):
            return 0
        raise DurableFailed(f"{self.path}: is not a log of this kind: {self._advice}")

    def _cut(self, tail: bytes) -> None:
        aside = self.path.with_name(f"{self.path.name}.cut")
        with contextlib.suppress(OSError):  # a full disk: the tail was no whole record anyway
            aside.write_bytes(tail)
            aside.chmod(FILE_MODE)
        descriptor = os.open(self.path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.ftruncate(descriptor, self._end_bytes)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


class EpochFile:
    """How often this node has started: raised and on disk before anything is sent."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> int:
        """The highest number that was written whole; 0 where none was.

        Raises:
            DurableFailed: the file cannot be read.
        """
        with _lines_for(self.path):
            content = self.path.read_bytes() if self.path.exists() else b""
        return max((_read_slot(content, slot) for slot in range(_SLOTS)), default=0)

    def is_damaged(self) -> bool:
        """Whether there is a file, and no whole number in it."""
        return self.path.exists() and self.read() == 0

    def write(self, epoch: int) -> None:
        """Put this number on disk.

        Raises:
            DurableFailed: the disk refuses; the number before still stands.
        """
        with _lines_for(self.path):
            is_new = not self.path.exists()
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
            descriptor = os.open(self.path, flags, FILE_MODE)
            try:
                content = os.pread(descriptor, _SLOTS * _SLOT_BYTES, 0)
                if len(content) < _SLOTS * _SLOT_BYTES:
                    content = content.ljust(_SLOTS * _SLOT_BYTES, b"\0")
                    os.pwrite(descriptor, content, 0)
                older = min(range(_SLOTS), key=lambda slot: _read_slot(content, slot))
                _write_at(descriptor, _slot(epoch), older * _SLOT_BYTES)
            finally:
                os.close(descriptor)
            if is_new:
                sync_folder(self.path.parent)


def _slot(epoch: int) -> bytes:
    body = _EPOCH.pack(_EPOCH_MAGIC, epoch, 0)[:-4]
    return (body + struct.pack(">I", zlib.crc32(body))).ljust(_SLOT_BYTES, b"\0")


def _read_slot(content: bytes, slot: int) -> int:
    part = content[slot * _SLOT_BYTES : (slot + 1) * _SLOT_BYTES]
    if len(part) < _EPOCH.size:
        return 0
    magic, epoch, check = _EPOCH.unpack_from(part)
    is_whole = magic == _EPOCH_MAGIC and zlib.crc32(part[: _EPOCH.size - 4]) == check
    return int(epoch) if is_whole else 0


def _write_at(descriptor: int, data: bytes, offset: int) -> None:
    """Write and sync; whatever fails, the file ends where it ended before."""
    size = os.fstat(descriptor).st_size
    if size < offset:
        raise OSError(errno.EIO, "is shorter than what was written; start the agent again")
    try:
        view = memoryview(data)
        at = offset
        while view:
            written = os.pwrite(descriptor, view, at)
            view, at = view[written:], at + written
        os.fsync(descriptor)
    except OSError:
        with contextlib.suppress(OSError):
            os.ftruncate(descriptor, size)
        raise


@contextlib.contextmanager
def _lines_for(path: Path) -> Iterator[None]:
    """Whatever the system says about this path, in one line."""
    try:
        yield
    except OSError as error:
        raise DurableFailed(f"{path}: {error.strerror or 'cannot be used'}") from None

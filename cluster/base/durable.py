"""Crash-safe storage: an append-only record log and the incarnation counter.

A *torn tail* is the incomplete last record that a crash during a write leaves. The *incarnation
counter* numbers the runs of the agent, so that peers can tell its new messages from old ones; the
code also calls its value the epoch.

A torn log tail is truncated, saved and reported on load. Files in a newer format are rejected and
left unchanged. The counter alternates between two preallocated slots, so one is always intact and a
full disk does not prevent a restart.
"""

import contextlib
import errno
import os
import re
import struct
import zlib
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

from cluster.base.files import atomic_write, is_present, sync_folder
from cluster.base.log_records import frame, holds_record, salvage, split
from cluster.base.reserve import add_log, append_with_reserve
from cluster.base.structs import dataclass

FILE_MODE = 0o600
_FORMAT = 1
_FIRST_LINE = re.compile(rb"esnode [a-z-]+ \d+\n")
_CHANGED_BYTES_MAX = 2
"""A well-formed header that differs by more bytes belongs to another log type."""
_SLOT_BYTES = 64
_SLOTS = 2
_EPOCH_MAGIC = b"esnode epoch 1\n"
_EPOCH = struct.Struct(">15sQI")
"""One slot of the counter: the magic, the value, and a CRC-32 of both."""
_CHECKSUM_BYTES = 4


class StorageError(Exception):
    """A state file cannot be read or written."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedLog:
    """The result of loading a log."""

    records: tuple[bytes, ...]
    cut_bytes: int
    """Size of the truncated tail; 0 if the tail was intact."""
    damaged_bytes: int = 0
    """Corrupt bytes before the tail. They stay in the file until `RecordLog.repair`."""


class RecordLog:
    """An append-only file of checksummed records.

    A header line names the log's kind and format, and `log_records` frames the records after it. A
    record is durable once `append` has returned.
    """

    def __init__(self, path: Path, kind: str, advice: str) -> None:
        """Call `load` before the first `append`. `advice` is the remedy shown for a corrupt log."""
        self.path = path
        self._header = f"esnode {kind} {_FORMAT}\n".encode()
        self._advice = advice
        self._end_bytes = 0
        """Where the next record goes; 0 until the file exists."""
        self._is_folder_synced = True
        """Whether the directory entry has been synced."""

    def load(self, *, may_lose_records: bool) -> LoadedLog:
        """Read all intact records, moving a torn tail to a `.cut` file.

        Damage before intact records, or a log without records, means that committed data was lost.
        Set `may_lose_records` if records are independent, to salvage the rest.

        Raises:
            StorageError: the file is unreadable, has another type or a newer format, or lost
                required records. It is left unchanged.
        """
        add_log(self.path)
        with _translate_os_errors(self.path):
            if not is_present(self.path):
                return LoadedLog(records=(), cut_bytes=0)
            content = self.path.read_bytes()
            begin = self._first_record_offset(content, may_lose_records=may_lose_records)
            parsed = salvage(content, begin) if may_lose_records else split(content, begin)
            end = parsed.end
            if not may_lose_records and holds_record(content, end + 1):
                raise StorageError(
                    f"{self.path}: is damaged at byte {end}, before intact records: {self._advice}"
                )
            if not may_lose_records and not parsed.records:
                raise StorageError(f"{self.path}: has lost all its records: {self._advice}")
            self._end_bytes = end
            if end < len(content):
                self._truncate_tail(content[end:])
            return LoadedLog(
                records=parsed.records,
                cut_bytes=len(content) - end,
                damaged_bytes=parsed.damaged_bytes,
            )

    def peek(self) -> tuple[bytes, ...]:
        """Read the intact records without repairing the file, which another process may be writing.

        Raises:
            StorageError: the file is unreadable, or has another type or a newer format.
        """
        with _translate_os_errors(self.path):
            if not is_present(self.path):
                return ()
            content = self.path.read_bytes()
            return salvage(
                content, self._first_record_offset(content, may_lose_records=True)
            ).records

    def repair(self, loaded: LoadedLog) -> None:
        """Rewrite the log without corrupt records, saving the original as `.damaged`.

        Raises:
            StorageError: the write failed; the log remains usable.
        """
        backup = self.path.with_name(f"{self.path.name}.damaged")
        with contextlib.suppress(OSError):  # the backup is best effort
            backup.unlink(missing_ok=True)
            backup.hardlink_to(self.path)
        self.replace(record for record in loaded.records if record)

    def append(self, records: Iterable[bytes]) -> None:
        """Append and sync all the records, or none.

        Raises:
            StorageError: the write failed.
        """
        data = frame(records)
        if not data:
            return
        if self._end_bytes == 0:
            try:
                self._create(data)
            except StorageError:
                with contextlib.suppress(OSError):  # a failed append must leave no records
                    self.path.unlink(missing_ok=True)
                self._end_bytes = 0
                raise
            return
        with _translate_os_errors(self.path):
            descriptor = os.open(self.path, os.O_WRONLY | os.O_CLOEXEC)
            try:
                write = partial(_write_at, descriptor, data, self._end_bytes)
                append_with_reserve(self.path, write, len(data))
            finally:
                os.close(descriptor)
            if not self._is_folder_synced:
                sync_folder(self.path.parent)
                self._is_folder_synced = True
            self._end_bytes += len(data)

    def replace(self, records: Iterable[bytes]) -> None:
        """Atomically replace all records.

        Raises:
            StorageError: the write failed.
        """
        # The empty record marks the end, so that a log without records does not look lost.
        self._create(frame([*records, b""]))

    def _create(self, data: bytes) -> None:
        """Atomically create the log with a header and `data`."""
        content = self._header + data
        with _translate_os_errors(self.path):
            atomic_write(self.path, content)
            # Later appends are durable only once the directory entry is synced.
            self._end_bytes = len(content)
            self._is_folder_synced = False
            sync_folder(self.path.parent)
            self._is_folder_synced = True

    def _first_record_offset(self, content: bytes, *, may_lose_records: bool) -> int:
        """Return the offset of the first record, or 0 if the header is corrupt."""
        size = len(self._header)
        if self._header.startswith(content[:size]):
            return size  # includes a torn header, after which nothing was committed
        first_line = _FIRST_LINE.match(content)
        stem = self._header[: self._header.rindex(b" ") + 1]
        if first_line is not None and content.startswith(stem):
            raise StorageError(
                f"{self.path}: was written by a later version of esnode (upgrade to read it): "
                f"{self._advice}"
            )
        changed_count = sum(
            byte != other for byte, other in zip(content, self._header, strict=False)
        )
        is_foreign = first_line is not None and changed_count > _CHANGED_BYTES_MAX
        if may_lose_records and not is_foreign and holds_record(content, 1):
            return 0
        raise StorageError(f"{self.path}: has an unrecognized log header: {self._advice}")

    def _truncate_tail(self, tail: bytes) -> None:
        backup = self.path.with_name(f"{self.path.name}.cut")
        with contextlib.suppress(OSError):  # best effort: the tail has no intact record
            backup.write_bytes(tail)
            backup.chmod(FILE_MODE)
        descriptor = os.open(self.path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.ftruncate(descriptor, self._end_bytes)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


class EpochFile:
    """The node's incarnation number, incremented and synced at startup before any send."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> int:
        """Return the highest intact value, or 0.

        Raises:
            StorageError: the read failed.
        """
        with _translate_os_errors(self.path):
            content = self.path.read_bytes() if is_present(self.path) else b""
        return max((_read_slot(content, slot) for slot in range(_SLOTS)), default=0)

    def is_damaged(self) -> bool:
        """Whether the file exists but has no intact slot. Raises `StorageError`."""
        with _translate_os_errors(self.path):
            return is_present(self.path) and self.read() == 0

    def write(self, epoch: int) -> None:
        """Persist the incarnation number.

        Raises:
            StorageError: the write failed; the previous value is intact.
        """
        with _translate_os_errors(self.path):
            is_new = not is_present(self.path)
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
            descriptor = os.open(self.path, flags, FILE_MODE)
            try:
                content = os.pread(descriptor, _SLOTS * _SLOT_BYTES, 0)
                if len(content) < _SLOTS * _SLOT_BYTES:
                    content = content.ljust(_SLOTS * _SLOT_BYTES, b"\0")
                    os.pwrite(descriptor, content, 0)
                # Overwrite the older slot, so that a torn write leaves the newer value intact.
                older = min(range(_SLOTS), key=lambda slot: _read_slot(content, slot))
                _write_at(descriptor, _encode_slot(epoch), older * _SLOT_BYTES)
            finally:
                os.close(descriptor)
            if is_new:
                sync_folder(self.path.parent)


def _encode_slot(epoch: int) -> bytes:
    body = _EPOCH.pack(_EPOCH_MAGIC, epoch, 0)[:-_CHECKSUM_BYTES]
    return (body + struct.pack(">I", zlib.crc32(body))).ljust(_SLOT_BYTES, b"\0")


def _read_slot(content: bytes, slot: int) -> int:
    part = content[slot * _SLOT_BYTES : (slot + 1) * _SLOT_BYTES]
    if len(part) < _EPOCH.size:
        return 0
    magic, epoch, checksum = _EPOCH.unpack_from(part)
    body = part[: _EPOCH.size - _CHECKSUM_BYTES]
    is_intact = magic == _EPOCH_MAGIC and zlib.crc32(body) == checksum
    return int(epoch) if is_intact else 0


def _write_at(descriptor: int, data: bytes, offset: int) -> None:
    """Write and sync, restoring the file's length on failure."""
    size = os.fstat(descriptor).st_size
    if size < offset:
        raise OSError(errno.EIO, "was truncated while in use; restart the agent")
    try:
        view = memoryview(data)
        while view:
            written = os.pwrite(descriptor, view, offset)
            view = view[written:]
            offset += written
        os.fsync(descriptor)
    except OSError:
        with contextlib.suppress(OSError):
            os.ftruncate(descriptor, size)
        raise


@contextlib.contextmanager
def _translate_os_errors(path: Path) -> Iterator[None]:
    """Convert OSError to `StorageError`."""
    try:
        yield
    except OSError as error:
        raise StorageError(f"{path}: {error.strerror or 'cannot be used'}") from None

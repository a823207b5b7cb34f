"""Reads job logs across rotated files, reporting any gap caused by rotation.

The files are `output.log`, `output.log.1` and so on, newest first. A job's *epoch* increases
whenever it changes its node, and a separator line marks where it ran elsewhere.

Output that has outgrown these files precedes them, in the *kept file* of the job's user.

A *cursor* is ``INODE:OFFSET:POSITION``. The first two stay valid when a file is renamed; the kept
file has the inode 0. The position counts from the start of the output. It stays valid when a file
is moved into the kept file, as long as nothing was cut.
"""

import codecs
import contextlib
import os
import re
import stat
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from cluster.base.structs import dataclass
from esnode.base.user_folders import FolderHung, reach
from esnode.jobs.model.job import Owner
from esnode.jobs.model.log_epochs import epoch_mark
from esnode.jobs.process.checkpoint_folder import file_access_as
from esnode.jobs.supervisor.output_record import RECORD_FILE, cut_mark, read_record

NAME = "output.log"
PIECE_BYTES_MAX = 256 * 1024
ROTATIONS_MAX = 3
"""Rotations tolerated while the files are being opened."""
_KEPT_INODE = 0
_CURSOR = re.compile(r"(\d{1,20}):(\d{1,20})(?::(\d{1,20}))?", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogChunk:
    """A chunk of a job's log."""

    text: str
    cursor: str
    """Position of the next chunk; empty if there is no log yet."""
    is_more: bool
    """More output is available now."""
    has_gap: bool = False
    """Output after the given cursor was lost to rotation."""


class _Part(NamedTuple):
    """A file's share of the log."""

    inode: int
    descriptor: int
    size_bytes: int


def read_output(
    folder: Path,
    cursor: str = "",
    *,
    tail_bytes: int = PIECE_BYTES_MAX,
    is_growing: bool = False,
    owner: Owner | None = None,
) -> LogChunk:
    """Read up to `PIECE_BYTES_MAX` after `cursor`, or from `tail_bytes` before the end.

    A trailing partial UTF-8 character is deferred if more output may follow. The kept file is read
    only if it belongs to `owner`. Blocks; raises `OSError`.
    """
    with ExitStack() as stack:
        parts = _open_all(folder, stack)
        if not parts:
            return LogChunk(text="", cursor=cursor, is_more=False)
        # Read after the files are open, so that the record is never older than they are.
        record = read_record(str(folder / RECORD_FILE))
        inodes = [part.inode for part in parts]
        if record["first_inode"] in inodes:
            parts = parts[inodes.index(record["first_inode"]) :]

        store = parts
        if record["kept_bytes"] and not record["has_cuts"]:
            cursor = _by_position(cursor, record["kept_bytes"], store)

        # The kept file may be on a hung file system, so it is opened only when it is needed.
        is_in_kept_file = cursor.startswith(f"{_KEPT_INODE}:")
        is_from_start = not cursor and tail_bytes > sum(part.size_bytes for part in parts)
        cuts = ""
        if is_in_kept_file or is_from_start:
            kept = _open_kept(record, owner, stack)
            cuts = _describe_cuts(record, kept)
            parts = [kept, *parts] if kept else parts
        position = _resolve_cursor(parts, cursor)
        # Without a valid cursor, start near the end. `number` is an index into `parts`.
        number, offset = position or _tail(parts, PIECE_BYTES_MAX if cursor else tail_bytes)
        data = cuts.encode() if is_from_start and parts[number].inode != _KEPT_INODE else b""
        while True:
            part = parts[number]
            wanted_bytes = min(PIECE_BYTES_MAX - len(data), part.size_bytes - offset)
            piece = os.pread(part.descriptor, max(0, wanted_bytes), offset)
            data += piece
            offset += len(piece)
            is_last = number + 1 == len(parts)
            if len(data) >= PIECE_BYTES_MAX or is_last:
                break
            if part.inode == _KEPT_INODE and cuts:
                data += f"\n{cuts}".encode()
            number += 1
            offset = 0
    is_more = not is_last or offset < part.size_bytes

    # Move the cursor back before an incomplete last character, so that the next read returns it
    # whole.
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    text = decoder.decode(data)
    pending_bytes, _ = decoder.getstate()
    if (is_more or is_growing) and len(pending_bytes) <= offset:
        offset -= len(pending_bytes)
    else:
        text += decoder.decode(b"", final=True)
    start = 0
    if part.inode != _KEPT_INODE:
        earlier = store[: store.index(part)]
        start = record["kept_bytes"] + sum(other.size_bytes for other in earlier)
    return LogChunk(
        text=text,
        cursor=f"{part.inode}:{offset}:{start + offset}",
        is_more=is_more,
        has_gap=bool(cursor) and position is None,
    )


def _open_kept(record: Mapping[str, Any], owner: Owner | None, stack: ExitStack) -> _Part | None:
    """The user controls the path, so a file of anyone else is never read."""
    if not record["path"] or owner is None:
        return None
    flags = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
    try:
        path = reach(record["path"])
        try:
            descriptor = os.open(path, flags)
        except PermissionError:  # NFS may deny root
            with file_access_as(owner):
                descriptor = os.open(path, flags)
    except OSError, ValueError, FolderHung:
        return None
    stack.callback(os.close, descriptor)
    status = os.fstat(descriptor)
    if not stat.S_ISREG(status.st_mode) or status.st_uid != owner.uid:
        return None
    return _Part(_KEPT_INODE, descriptor, min(status.st_size, record["kept_bytes"]))


def _describe_cuts(record: Mapping[str, Any], kept: _Part | None) -> str:
    """Return the lines for the output that is missing before the oldest rotated file."""
    lines = ""
    if missing_bytes := record["kept_bytes"] - (kept.size_bytes if kept else 0):
        lines += cut_mark(missing_bytes, f"{record['path']!r} is missing, unreadable or shortened")
    if record["cut_bytes"]:
        lines += cut_mark(record["cut_bytes"], record["cut_reason"])
    return lines


def last_epoch(folder: Path) -> int:
    """Return the epoch in which the job last started on this node; 0 if it never did."""
    try:
        return int((folder / "fence").read_text())
    except OSError, ValueError:
        return 0


def mark_epoch(folder: Path, epoch: int) -> None:
    """Append a separator to the log of a job that returns after running on other nodes."""
    previous = last_epoch(folder)
    if 0 < previous < epoch:
        flags = os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
        with contextlib.suppress(OSError), open(os.open(folder / NAME, flags), "w") as file:
            file.write(epoch_mark(previous, epoch))


def output_size(folder: Path) -> int:
    """Return the total size of the retained logs in bytes."""
    total = 0
    with contextlib.suppress(OSError):
        for path in log_files(folder):
            with contextlib.suppress(FileNotFoundError):  # rotated meanwhile
                total += path.stat().st_size
    return total


def log_files(folder: Path) -> list[Path]:
    """Oldest first."""
    files = []
    for path in folder.glob(f"{NAME}*"):
        suffix = path.name[len(NAME) :].removeprefix(".")
        if path.name == NAME or suffix.isdecimal():
            files.append((int(suffix or 0), path))
    return [path for _, path in sorted(files, reverse=True)]


def _open_all(folder: Path, stack: ExitStack) -> list[_Part]:
    """Open each rotated file once, and return them oldest first.

    Files are opened newest first, so a concurrent rotation can repeat a file but never skip one.
    """
    parts: dict[int, _Part] = {}
    for number in range(len(log_files(folder)) + ROTATIONS_MAX):
        path = folder / (f"{NAME}.{number}" if number else NAME)
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            continue
        stack.callback(os.close, descriptor)
        status = os.fstat(descriptor)
        parts.setdefault(status.st_ino, _Part(status.st_ino, descriptor, status.st_size))
    return [*reversed(parts.values())]


def _by_position(cursor: str, kept_bytes: int, store: Sequence[_Part]) -> str:
    """Return a cursor for the file that now has the given cursor's position."""
    match = _CURSOR.fullmatch(cursor)
    if match is None or match[3] is None:
        return cursor
    offset = int(match[3])
    sizes = {_KEPT_INODE: kept_bytes} | {part.inode: part.size_bytes for part in store}
    for inode, size_bytes in sizes.items():
        if offset < size_bytes or (offset == size_bytes and inode == store[-1].inode):
            return f"{inode}:{offset}"
        offset -= size_bytes
    return cursor


def _resolve_cursor(parts: Sequence[_Part], cursor: str) -> tuple[int, int] | None:
    """Return the index and offset of a cursor; None if it is invalid or its file is gone."""
    match = _CURSOR.fullmatch(cursor)
    if match is None:
        return None
    inode = int(match[1])
    offset = int(match[2])
    for number, part in enumerate(parts):
        if part.inode == inode and offset <= part.size_bytes:
            return number, offset
    return None


def _tail(parts: Sequence[_Part], tail_bytes: int) -> tuple[int, int]:
    """Return the index and offset that lie this many bytes before the end."""
    for number in range(len(parts) - 1, -1, -1):
        size = parts[number].size_bytes
        if size >= tail_bytes or number == 0:
            return number, max(0, size - tail_bytes)
        tail_bytes -= size
    return 0, 0

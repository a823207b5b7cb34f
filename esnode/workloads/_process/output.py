"""Reads job logs across rotated files, reporting any gap caused by rotation.

The files are `output.log`, `output.log.1` and so on, newest first. A *cursor* is ``INODE:OFFSET``,
so it stays valid when its file is renamed. A job's *epoch* increases whenever it changes its node,
and a separator line marks where it ran elsewhere.
"""

import codecs
import contextlib
import os
import re
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from cluster.base.structs import dataclass

NAME = "output.log"
PIECE_BYTES_MAX = 256 * 1024
ROTATIONS_MAX = 3
"""Rotations tolerated while the files are being opened."""
_CURSOR = re.compile(r"(\d{1,20}):(\d{1,20})", re.ASCII)
_EPOCH_MARK = re.compile(r"--- esnode: end of epoch (\d{1,18}), start of epoch (\d{1,18}) ---\n")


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


def read_output(
    folder: Path,
    cursor: str = "",
    *,
    tail_bytes: int = PIECE_BYTES_MAX,
    is_growing: bool = False,
) -> LogChunk:
    """Read up to `PIECE_BYTES_MAX` after `cursor`, or from `tail_bytes` before the end.

    A trailing partial UTF-8 character is deferred if more output may follow. Blocks; raises
    `OSError`.
    """
    with ExitStack() as stack:
        files = _open_all(folder, stack)
        if not files:
            return LogChunk(text="", cursor=cursor, is_more=False)
        position = _resolve_cursor(files, cursor)
        # Without a valid cursor, start near the end. `number` is an index into `files`.
        number, offset = position or _tail(files, PIECE_BYTES_MAX if cursor else tail_bytes)
        data = b""
        while True:
            piece = os.pread(files[number], PIECE_BYTES_MAX - len(data), offset)
            data += piece
            offset += len(piece)
            is_last = number + 1 == len(files)
            if len(data) >= PIECE_BYTES_MAX or is_last:
                break
            number += 1
            offset = 0
        status = os.fstat(files[number])
    is_more = not is_last or offset < status.st_size

    # Move the cursor back before an incomplete last character, so that the next read returns it
    # whole.
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    text = decoder.decode(data)
    pending_bytes, _ = decoder.getstate()
    if (is_more or is_growing) and len(pending_bytes) <= offset:
        offset -= len(pending_bytes)
    else:
        text += decoder.decode(b"", final=True)
    return LogChunk(
        text=text,
        cursor=f"{status.st_ino}:{offset}",
        is_more=is_more,
        has_gap=bool(cursor) and position is None,
    )


def last_epoch(folder: Path) -> int:
    """Return the epoch in which the job last started on this node; 0 if it never did."""
    try:
        return int((folder / "fence").read_text())
    except (OSError, ValueError):
        return 0


def mark_epoch(folder: Path, epoch: int) -> None:
    """Append a separator to the log of a job that returns after running on other nodes."""
    previous = last_epoch(folder)
    if 0 < previous < epoch:
        flags = os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK
        with contextlib.suppress(OSError), open(os.open(folder / NAME, flags), "w") as file:
            file.write(f"--- esnode: end of epoch {previous}, start of epoch {epoch} ---\n")


def split_epochs(text: str, latest: int) -> list[tuple[int, str]]:
    """Split the end of a node's log at its separators into (epoch, text) pairs."""
    sections = []
    start = 0
    for mark in _EPOCH_MARK.finditer(text):
        sections.append((int(mark[1]), text[start : mark.start()]))
        start = mark.end()
        latest = int(mark[2])
    return [*sections, (latest, text[start:])]


def output_size(folder: Path) -> int:
    """Return the total size of the retained logs in bytes."""
    total = 0
    with contextlib.suppress(OSError):
        for path in _files(folder):
            with contextlib.suppress(FileNotFoundError):  # rotated meanwhile
                total += path.stat().st_size
    return total


def _files(folder: Path) -> list[Path]:
    """Oldest first."""
    files = []
    for path in folder.glob(f"{NAME}*"):
        suffix = path.name[len(NAME) :].removeprefix(".")
        if path.name == NAME or suffix.isdecimal():
            files.append((int(suffix or 0), path))
    return [path for _, path in sorted(files, reverse=True)]


def _open_all(folder: Path, stack: ExitStack) -> list[int]:
    """Open each log file once and return the descriptors, oldest first.

    Files are opened newest first, so a concurrent rotation can repeat a file but never skip one.
    """
    descriptors: dict[int, int] = {}
    for number in range(len(_files(folder)) + ROTATIONS_MAX):
        path = folder / (f"{NAME}.{number}" if number else NAME)
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            continue
        stack.callback(os.close, descriptor)
        descriptors.setdefault(os.fstat(descriptor).st_ino, descriptor)
    return [*reversed(descriptors.values())]


def _resolve_cursor(files: Sequence[int], cursor: str) -> tuple[int, int] | None:
    """Return the file index and offset of a cursor; None if it is invalid or its file is gone."""
    match = _CURSOR.fullmatch(cursor)
    if match is None:
        return None
    inode = int(match[1])
    offset = int(match[2])
    for number, file in enumerate(files):
        status = os.fstat(file)
        if status.st_ino == inode and offset <= status.st_size:
            return number, offset
    return None


def _tail(files: Sequence[int], tail_bytes: int) -> tuple[int, int]:
    """Return the file index and offset that lie this many bytes before the end."""
    for number in range(len(files) - 1, -1, -1):
        size = os.fstat(files[number]).st_size
        if size >= tail_bytes or number == 0:
            return number, max(0, size - tail_bytes)
        tail_bytes -= size
    return 0, 0

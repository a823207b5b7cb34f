"""Audit log writer. A line is durable when `add` returns.

The audit log records the agent's automatic actions as JSON lines. Each line holds the hash of the
previous one, so the lines form a *chain* in which an edit shows.

A partial line left by a crash is truncated at the next start and quoted in a note. Files have mode
0600 and rotate by size; the chain continues across files. The only writer is the agent that holds
the state directory.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path

from esnode.base.json_lines import append_lines, is_full, open_log
from esnode.base.times import utc_text
from esnode.control.audit.chain import FIRST, NAMES, hash_of, lines_of, make_line, read_line
from esnode.control.audit.files import file_of, files_in

BYTES_MAX = 8 << 20
FILES_MAX = 16
_QUOTED_BYTES_MAX = 400
"""How much of a partial line the note quotes."""


class AuditFailed(Exception):
    """The audit log cannot be written."""


class AuditJournal:
    """Single-writer audit log. Blocking: call from a worker thread."""

    def __init__(
        self,
        folder: Path,
        unix_clock: Callable[[], float],
        *,
        bytes_max: int = BYTES_MAX,
        files_max: int = FILES_MAX,
    ) -> None:
        self.folder = folder
        self._unix_clock = unix_clock
        self._bytes_max = bytes_max
        self._files_max = files_max
        self._file_number = 0
        """0 until the end of the chain has been located."""
        self._number = 0
        """The sequence number of the last line."""
        self._previous = FIRST
        """The hash of the last line."""

    def add(self, fields: Mapping[str, object]) -> str:
        """Append a line and return its hash.

        Raises:
            AuditFailed: the line is not durable, so the action must not proceed.
        """
        reserved = [name for name in (*NAMES, "at") if name in fields]
        assert not reserved, f"{reserved}: reserved field names"
        try:
            if not self._file_number:
                self._find_end()
            return self._add(fields)
        except OSError as error:
            self._file_number = 0  # rescan the files before the next write
            where = f"{self.folder}: cannot write the audit log"
            raise AuditFailed(f"{where}: {error.strerror or error}") from None

    def _add(self, fields: Mapping[str, object]) -> str:
        record = {"at": utc_text(self._unix_clock()), **fields}
        number = self._number + 1
        line = make_line(record, number=number, previous=self._previous)
        self._make_room(len(line) + 1)
        append_lines(file_of(self.folder, self._file_number), line + b"\n", fsync=True)
        self._number = number
        self._previous = hash_of(line)
        return self._previous

    def _make_room(self, line_bytes: int) -> None:
        """Start a new file if the line does not fit, and delete the oldest files."""
        if not is_full(file_of(self.folder, self._file_number), line_bytes, self._bytes_max):
            return
        self._file_number += 1
        for _, path in files_in(self.folder)[: -self._files_max + 1]:
            path.unlink()

    def _find_end(self) -> None:
        """Find the last line's number and hash, and note any damage that a crash has left."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        files = files_in(self.folder)
        self._number = 0
        self._previous = FIRST
        if not files:
            self._file_number = 1
            return
        last_file_number, last_path = files[-1]
        partial_line = _truncate_partial_line(last_path)
        is_readable = True
        for _, path in reversed(files):
            lines = lines_of(path.read_bytes())
            if lines:
                last = read_line(lines[-1])
                is_readable = last is not None
                self._number = _number_of(last)
                self._previous = hash_of(lines[-1])
                break
        self._file_number = last_file_number
        if partial_line:
            self._add(
                {
                    "phase": "note",
                    "line": f"removed a partial line of {len(partial_line)} bytes",
                    "cut": partial_line[:_QUOTED_BYTES_MAX].decode("ascii", "backslashreplace"),
                }
            )
        if not is_readable:
            self._add({"phase": "note", "line": "the previous audit line is unreadable"})


def _number_of(last: Mapping[str, object] | None) -> int:
    number = None if last is None else last["number"]
    return number if isinstance(number, int) else 0


def _truncate_partial_line(path: Path) -> bytes:
    """Truncate the file after its last complete line and return the removed bytes."""
    descriptor = open_log(path)
    try:
        data = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
        complete_bytes = data.rfind(b"\n") + 1
        if complete_bytes < len(data):
            os.ftruncate(descriptor, complete_bytes)
            os.fsync(descriptor)
        return data[complete_bytes:]
    finally:
        os.close(descriptor)

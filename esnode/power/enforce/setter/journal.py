"""The setter's journal: JSON lines, mode 0600, rotated to `.1` at 1 MiB and then compressed.

The *setter* is the privileged component that writes power limits to devices. It records each
request here before and after the write, so that every limit can be traced to its reason.

A record reaches the kernel before the limit is written, so it survives a crash of the process. A
thread syncs it afterwards, because a healthy disk can take over a second. A power loss can drop the
last records, but also resets the limits that they describe.
"""

import contextlib
import gzip
import json
import os
import threading
from collections.abc import Mapping
from pathlib import Path

from cluster.base.files import atomic_write
from esnode.base.json_lines import append_lines, is_full

NAME = "power-setter.log"
BYTES_MAX = 1 << 20
_ARCHIVE_SECONDS = 24 * 3600


class JournalFailed(Exception):
    """The journal cannot be written."""


class Journal:
    """The setter's journal. Its directory must already exist."""

    def __init__(
        self, folder: Path, *, bytes_max: int = BYTES_MAX, archive_bytes_max: int = 0
    ) -> None:
        """Files older than `.1` are kept for a day, as far as they fit `archive_bytes_max`."""
        self.path = folder / NAME
        self._bytes_max = bytes_max
        self._archive_bytes_max = archive_bytes_max
        self._lock = threading.Lock()
        self._is_dirty = False
        """A record was appended since the last sync began."""
        self._is_syncing = False
        self._is_rotated = False
        """A file was set aside, and has yet to be compressed."""
        self._stamp = 0
        """Names the newest archive: the Unix time of its last record."""
        self._sync_error: OSError | None = None

    def append(self, entry: Mapping[str, object]) -> None:
        """Append a record. Raises `JournalFailed` if that, or the last sync, has failed."""
        line = json.dumps(entry, ensure_ascii=True, separators=(",", ":")).encode() + b"\n"
        error = self._sync_error
        try:
            if self._archive_bytes_max and is_full(self.path, len(line), self._bytes_max):
                self._set_aside(self.path.with_name(f"{NAME}.1"))
            append_lines(self.path, line, fsync=False, bytes_max=self._bytes_max)
            self._sync_soon()
        except OSError as failure:
            error = failure
        if error is not None:
            raise JournalFailed(f"{self.path}: {error.strerror or 'cannot be written'}")

    def _set_aside(self, path: Path) -> None:
        """Archive the rotated file, so that the next rotation does not overwrite it."""
        with contextlib.suppress(FileNotFoundError):
            self._stamp = max(self._stamp + 1, int(path.stat().st_mtime))
            path.rename(path.with_name(f"{NAME}-{self._stamp}"))
            self._is_rotated = True

    def _sync_soon(self) -> None:
        """Start the sync thread, unless it is running."""
        with self._lock, contextlib.suppress(RuntimeError):  # out of threads: the kernel syncs
            self._is_dirty = True
            if not self._is_syncing:
                threading.Thread(target=self._sync, daemon=True).start()
                self._is_syncing = True

    def _sync(self) -> None:
        """Sync the file until no new record has arrived. Runs in its own thread."""
        while True:
            with self._lock:
                self._is_syncing = self._is_dirty
                self._is_dirty = False
                if not self._is_syncing:
                    return
            try:
                with contextlib.suppress(FileNotFoundError), self.path.open("r+b") as file:
                    os.fsync(file.fileno())
                self._sync_error = None
            except OSError as error:
                self._sync_error = error
            if self._is_rotated:
                self._is_rotated = False
                with contextlib.suppress(OSError):  # retried at the next rotation
                    self._archive()

    def _archive(self) -> None:
        """Delete the files that are too old or too many, and compress the others."""
        oldest_seconds = self.path.stat().st_mtime - _ARCHIVE_SECONDS
        room_bytes = self._archive_bytes_max
        for path in sorted(self.path.parent.glob(f"{NAME}-*"), reverse=True):
            status = path.stat()
            room_bytes -= status.st_size
            if room_bytes < 0 or status.st_mtime < oldest_seconds:
                path.unlink()
        for path in list(self.path.parent.glob(f"{NAME}-*[0-9]")):
            atomic_write(path.with_name(f"{path.name}.gz"), gzip.compress(path.read_bytes(), 6))
            path.unlink()

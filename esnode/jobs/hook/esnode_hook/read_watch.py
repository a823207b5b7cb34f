"""Tells which of some files any process of this node has read. Source: inotify(7)."""

from __future__ import annotations

import contextlib
import os
import select
import struct
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

_IN_ACCESS = 0x01
_IN_CLOSE_NOWRITE = 0x10
"""A file that is mapped into memory causes no access event."""
_IN_ONESHOT = 0x80000000
_EVENT = struct.Struct("iIII")
"""An event of a watched file has no name after these fields. They begin with watch and mask."""
_FILES_MAX = 512


class ReadWatch:
    """Watches files from its creation on, as many as it can."""

    def __init__(self, paths: list[Path]) -> None:
        self.watched: dict[int, Path] = {}
        self._read: set[Path] = set()
        with contextlib.suppress(ImportError, AttributeError, OSError):
            import ctypes

            libc = ctypes.CDLL(None)
            self._descriptor = libc.inotify_init1(os.O_CLOEXEC) if paths else -1
            mask = ctypes.c_uint32(_IN_ACCESS | _IN_CLOSE_NOWRITE | _IN_ONESHOT)
            for path in paths[:_FILES_MAX]:
                if (watch := libc.inotify_add_watch(self._descriptor, bytes(path), mask)) >= 0:
                    self.watched[watch] = path

    def read_paths(self) -> set[Path]:
        """Return the files that have been read."""
        while self.watched and select.select([self._descriptor], [], [], 0)[0]:
            for watch, mask, *_ in _EVENT.iter_unpack(os.read(self._descriptor, 256 * _EVENT.size)):
                if mask & (_IN_ACCESS | _IN_CLOSE_NOWRITE):
                    self._read.add(self.watched[watch])
        return self._read

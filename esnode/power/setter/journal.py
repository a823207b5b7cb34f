"""The setter's durable journal: JSON lines, mode 0600, rotated to `.1` at 1 MiB."""

import json
from collections.abc import Mapping
from pathlib import Path

from esnode.runtime.json_lines import append_lines

NAME = "power-setter.log"
BYTES_MAX = 1 << 20


class JournalFailed(Exception):
    """The journal cannot be written."""


class Journal:
    """The setter's journal. Its directory must already exist."""

    def __init__(self, folder: Path, *, bytes_max: int = BYTES_MAX) -> None:
        self.path = folder / NAME
        self._bytes_max = bytes_max

    def append(self, entry: Mapping[str, object]) -> None:
        """Append a record durably, or raise `JournalFailed`."""
        line = json.dumps(entry, ensure_ascii=True, separators=(",", ":")).encode() + b"\n"
        try:
            append_lines(self.path, line, fsync=True, bytes_max=self._bytes_max)
        except OSError as error:
            raise JournalFailed(f"{self.path}: {error.strerror or 'cannot be written'}") from None

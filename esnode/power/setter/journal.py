"""The setter's own journal: what was asked, before it is done, and what came of it.

Its own file because it has to be honest about a full or broken disk: a line is whole and on disk,
or `JournalFailed` says why not. JSON lines, so that `tail` and `jq` will do; mode 0600; at 1 MiB it
is renamed to `.1`, in place of the one before. It must not know devices.
"""

import json
from collections.abc import Mapping
from pathlib import Path

from esnode.runtime.json_lines import append_lines

NAME = "power-setter.log"
BYTES_MAX = 1 << 20


class JournalFailed(Exception):
    """The journal cannot be written; one line."""


class Journal:
    """One setter's journal, in a folder that is there already."""

    def __init__(self, folder: Path, *, bytes_max: int = BYTES_MAX) -> None:
        self.path = folder / NAME
        self._bytes_max = bytes_max

    def append(self, entry: Mapping[str, object]) -> None:
        """Add one line; it is on disk when this returns.

        Raises:
            JournalFailed: it is not.
        """
        line = json.dumps(entry, ensure_ascii=True, separators=(",", ":")).encode() + b"\n"
        try:
            append_lines(self.path, line, fsync=True, bytes_max=self._bytes_max)
        except OSError as error:
            raise JournalFailed(f"{self.path}: {error.strerror or 'cannot be written'}") from None

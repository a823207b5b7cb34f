"""Lists the files that a program may have saved as its checkpoint. Calls block."""

from __future__ import annotations

import contextlib
import os
import re
from collections import deque
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

from .environment import STATE_FOLDER

if TYPE_CHECKING:
    from collections.abc import Iterator

SCANNED_FILES_MAX = 20_000
LOG_FILE = re.compile(r"\.(log|out|err|csv|jsonl|wandb)$|\.tfevents\.")
SETTINGS_SUFFIXES = (".yaml", ".yml", ".json", ".toml", ".txt")
"""Programs write their settings beside their checkpoints when they start."""
CLOCK_SKEW_SECONDS = 2.0
_PARTIAL_SUFFIXES = (".tmp", ".part", ".partial")
_SKIPPED_FOLDERS = (".git", "__pycache__", "site-packages")


def saved_files(top: Path, *, with_logs: bool = False) -> Iterator[tuple[Path, float]]:
    """Yield the files that may be part of a checkpoint, with their modification times."""
    for path in islice(_files(top), SCANNED_FILES_MAX):
        if with_logs or not (LOG_FILE.search(path.name) or path.suffix in _PARTIAL_SUFFIXES):
            with contextlib.suppress(OSError):
                yield path, path.stat().st_mtime_ns / 1e9


def _files(top: Path) -> Iterator[Path]:
    """Yield files breadth first, so that a large data set does not hide a checkpoint beside it."""
    if os.path.isfile(top):
        yield top
    folders = deque([top])
    while folders:
        with contextlib.suppress(OSError), os.scandir(folders.popleft()) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    yield Path(entry.path)
                elif entry.name not in _SKIPPED_FOLDERS and not entry.name.endswith(STATE_FOLDER):
                    folders.append(Path(entry.path))

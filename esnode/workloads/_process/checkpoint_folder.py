"""Looks into a job's checkpoint directory. Calls block."""

import contextlib
import ctypes
import os
import re
from collections import deque
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from esnode._instrument import STATE_FOLDER
from esnode.workloads._model.job import Owner

SCANNED_FILES_MAX = 20_000
LOG_FILE = re.compile(r"\.(log|out|err|csv|jsonl|wandb)$|\.tfevents\.")
_PARTIAL_SUFFIXES = (".tmp", ".part", ".partial")
_SKIPPED_FOLDERS = (".git", "__pycache__", "site-packages", STATE_FOLDER)


def saved_files(top: Path) -> Iterator[tuple[Path, float]]:
    """Yield the files that may be part of a checkpoint, with their modification times."""
    for path in islice(_files(top), SCANNED_FILES_MAX):
        if not LOG_FILE.search(path.name) and path.suffix not in _PARTIAL_SUFFIXES:
            with contextlib.suppress(OSError):
                yield path, path.stat().st_mtime_ns / 1e9


@contextlib.contextmanager
def file_access_as(owner: Owner) -> Iterator[None]:
    """Open files as this user, in the calling thread only. Source: setfsuid(2).

    NFS may deny root, and root must not change files on a path that a job controls.
    """
    if os.geteuid() != 0 or owner.uid == 0:
        yield
        return
    libc = ctypes.CDLL(None)
    gid = libc.setfsgid(owner.gid)
    uid = libc.setfsuid(owner.uid)
    try:
        yield
    finally:
        libc.setfsuid(uid)
        libc.setfsgid(gid)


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
                elif entry.name not in _SKIPPED_FOLDERS:
                    folders.append(Path(entry.path))

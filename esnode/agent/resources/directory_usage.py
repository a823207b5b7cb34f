"""Measures directories with bounded effort. All calls block."""

import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

ENTRIES_MAX = 100_000
"""The limit of each of the two passes, for all directories together."""
_STAT_BLOCK_BYTES = 512


class DirectoryUsage(NamedTuple):
    """The disk space and the inodes below a directory."""

    size_bytes: int
    files_count: int
    is_complete: bool
    """If False, both numbers are lower bounds."""


def measure_all(
    folders: Sequence[Path], entries_max: int = ENTRIES_MAX
) -> dict[Path, DirectoryUsage]:
    """Measure each directory. A second pass spends the limit on those that the first cut short."""
    usages: dict[Path, DirectoryUsage] = {}
    for _ in range(2):
        usages |= {folder: _measure(folder, entries_max // len(folders)) for folder in folders}
        unfinished = [folder for folder in folders if not usages[folder].is_complete]
        if len(unfinished) == len(folders):
            break
        folders = unfinished
    return usages


def _measure(top: Path, entries_max: int) -> DirectoryUsage:
    """Follow no symbolic link, enter no other file system, and count hard links once."""
    size_bytes = 0
    entries_count = 0
    inodes: set[int] = set()
    is_complete = True
    folders = [str(top)]
    for folder in folders:  # grows, so that files near the top are counted first
        try:
            device = top.lstat().st_dev
            with os.scandir(folder) as entries:
                for entry in entries:
                    entries_count += 1
                    if entries_count > entries_max:
                        return DirectoryUsage(size_bytes, len(inodes), is_complete=False)
                    try:
                        status = entry.stat(follow_symlinks=False)
                    except FileNotFoundError:
                        continue
                    if status.st_dev != device or status.st_ino in inodes:
                        continue
                    inodes.add(status.st_ino)
                    size_bytes += status.st_blocks * _STAT_BLOCK_BYTES
                    if stat.S_ISDIR(status.st_mode):
                        folders.append(entry.path)
        except FileNotFoundError:
            continue
        except OSError:
            is_complete = False
    return DirectoryUsage(size_bytes, len(inodes), is_complete)

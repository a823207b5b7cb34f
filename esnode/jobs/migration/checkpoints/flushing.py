"""Flushes a checkpoint to its disk, so that the files that are hashed survive a power loss."""

import os
from functools import partial

from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.disks import sync_file_system
from esnode.jobs.migration.checkpoints.errors import translate_os_errors
from esnode.jobs.migration.checkpoints.manifest import FolderEntry
from esnode.jobs.migration.checkpoints.safe_open import TreeLocation, opened_file, opened_folder
from esnode.jobs.migration.checkpoints.tree import (
    FoundFile,
    scan_tree,
)

SYNC_SECONDS = 600.0


async def sync_checkpoint(
    place: TreeLocation, threads: DiskThreadPool, *, owner_id: int | None = None
) -> None:
    """Flush a checkpoint before hashing. If `owner_id` is given, it must own every file.

    Raises:
        CheckpointRefused: write error.
    """
    await threads.run(place, partial(_sync_all, place, owner_id), seconds=SYNC_SECONDS)


def _sync_all(location: TreeLocation, owner_id: int | None) -> None:
    for entry in scan_tree(location, owner_id).found:
        with translate_os_errors(f"{location}/{entry.path}"):
            if isinstance(entry, FolderEntry):
                with opened_folder(location, entry.path) as descriptor:
                    os.fsync(descriptor)
            elif isinstance(entry, FoundFile):
                with opened_file(location, entry.path) as descriptor:
                    os.fsync(descriptor)
    with translate_os_errors(location), opened_folder(location) as descriptor:
        os.fsync(descriptor)
    sync_file_system(location)

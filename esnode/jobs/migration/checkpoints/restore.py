"""Restores a staged checkpoint into a job's directory, applying modes and ownership.

The directory appears atomically, and the staged checkpoint survives for a retry. A checkpoint can
have 100 GB, so its files are hard-linked where that is safe. Any other file is copied, and verified
again during the copy.
"""

import contextlib
import hashlib
import os
import stat
from functools import partial
from pathlib import Path

from cluster.base.errors import Malformed
from cluster.base.files import sync_folder
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.cleanup import remove_tree
from esnode.jobs.migration.checkpoints.disks import sync_file_system
from esnode.jobs.migration.checkpoints.errors import (
    CheckpointRefused,
    ManifestMismatch,
    escape_name,
    translate_os_errors,
)
from esnode.jobs.migration.checkpoints.manifest import (
    CHUNK_BYTES,
    FileEntry,
    FolderEntry,
    LinkEntry,
    Manifest,
    decode_manifest,
    digest_of,
)
from esnode.jobs.migration.checkpoints.safe_open import (
    FOLDER_MODE,
    TreeLocation,
    opened_file,
    opened_folder,
    read_range,
    write_range,
)
from esnode.jobs.migration.checkpoints.staging import MANIFEST, StagedCheckpoint
from esnode.jobs.migration.checkpoints.tree import FileChunk, batches, chunks

WHOLE_TREE_SECONDS = 600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class FileOwner:
    """The uid and gid of restored files."""

    user_id: int
    group_id: int


def manifest_of(staged: StagedCheckpoint) -> Manifest:
    """Read a staged manifest. Raises `CheckpointRefused` if it is missing or corrupt."""
    path = staged.folder / MANIFEST
    with translate_os_errors(path):
        encoded = path.read_bytes()
    if digest_of(encoded) != staged.claim.digest:
        raise CheckpointRefused(f"{path}: is damaged; remove {staged.folder} and transfer it again")
    try:
        return decode_manifest(encoded)
    except Malformed as error:
        raise CheckpointRefused(f"{path}: {error}") from None


async def restore_checkpoint(
    staged: StagedCheckpoint,
    folder: Path,
    owner: FileOwner | None,
    threads: DiskThreadPool,
    *,
    within: str = "",
    may_link: bool = False,
) -> None:
    """Restore a complete checkpoint to `folder/within`, or a whole working directory to `folder`.

    `folder` must not exist, and its parent must belong to the agent. Without `owner`, files belong
    to the agent's user. With `may_link`, the job's writes would change the staged files, so the
    caller must delete the staged checkpoint before the job starts.

    Raises:
        CheckpointRefused: `folder` exists, or a disk error prevented its creation.
        ManifestMismatch: the staged files are corrupt.
    """
    manifest = await threads.run(staged.folder, partial(manifest_of, staged))
    within = "" if manifest.is_workdir else within
    temporary = TreeLocation(base=folder.with_name(f".{folder.name}.new"), within=within)
    run_tree = partial(threads.run, folder, seconds=WHOLE_TREE_SECONDS)
    await run_tree(partial(_create_folders_and_links, folder, temporary, manifest))
    files = {file.path: file for _, file in manifest.files()}
    linked = await run_tree(partial(_link, staged, temporary, files)) if may_link else set()
    copied = [file for path, file in files.items() if path not in linked]
    await run_tree(partial(_create_files, folder, temporary, copied))
    all_chunks = (chunk for file in copied for chunk in chunks(file.path, file.size_bytes))
    for batch in batches(all_chunks):
        await threads.run(folder, partial(_copy, staged.tree, temporary, batch, files))
    await run_tree(partial(_finish_and_rename, folder, temporary, manifest, owner))


def _create_folders_and_links(folder: Path, temporary: TreeLocation, manifest: Manifest) -> None:
    with translate_os_errors(folder):
        if os.path.lexists(folder):
            raise CheckpointRefused(f"{folder}: already exists; move it away first")
        remove_tree(temporary.base)  # left by an interrupted restore
        os.mkdir(temporary.base, FOLDER_MODE)
        for parent, name in _parent_directories(temporary):
            with opened_folder(parent) as into:
                os.mkdir(name, FOLDER_MODE, dir_fd=into)
        for entry in manifest.entries:
            parent_path, _, name = entry.path.rpartition("/")
            with opened_folder(temporary, parent_path) as into:
                if isinstance(entry, FolderEntry):
                    os.mkdir(name, FOLDER_MODE, dir_fd=into)
                elif isinstance(entry, LinkEntry):
                    os.symlink(entry.target, name, dir_fd=into)


def _link(
    staged: StagedCheckpoint, temporary: TreeLocation, files: dict[str, FileEntry]
) -> set[str]:
    """Link the files that have not changed since they were verified, and return their paths."""
    linked = set()
    with translate_os_errors(staged.folder):
        verified_nanoseconds = (staged.folder / MANIFEST).stat().st_mtime_ns
    for path, file in files.items():
        parent, _, name = path.rpartition("/")
        # A link fails on another file system, and the copy reports any lasting error.
        with (
            contextlib.suppress(OSError),
            opened_folder(staged.tree, parent) as source,
            opened_folder(temporary, parent) as target,
        ):
            status = os.stat(name, dir_fd=source, follow_symlinks=False)
            is_intact = (
                stat.S_ISREG(status.st_mode)
                and status.st_size == file.size_bytes
                and status.st_mtime_ns < verified_nanoseconds
            )
            if is_intact and status.st_nlink == 1:
                os.link(name, name, src_dir_fd=source, dst_dir_fd=target, follow_symlinks=False)
                linked.add(path)
    return linked


def _create_files(folder: Path, temporary: TreeLocation, files: list[FileEntry]) -> None:
    with translate_os_errors(folder):
        for file in files:
            with opened_file(temporary, file.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL):
                pass


def _parent_directories(temporary: TreeLocation) -> list[tuple[TreeLocation, str]]:
    """Return (parent, name) for each directory in `temporary.within`, top down."""
    names = temporary.within.split("/") if temporary.within else []
    return [
        (TreeLocation(base=temporary.base, within="/".join(names[:depth])), name)
        for depth, name in enumerate(names)
    ]


def _copy(
    source: TreeLocation,
    temporary: TreeLocation,
    batch: tuple[FileChunk, ...],
    files: dict[str, FileEntry],
) -> None:
    for chunk in batch:
        sha = hashlib.sha256()
        offset_bytes = chunk.chunk * CHUNK_BYTES
        with (
            translate_os_errors(f"{temporary}/{chunk.path}"),
            opened_file(source, chunk.path) as source_file,
            opened_file(temporary, chunk.path, os.O_WRONLY) as target_file,
        ):
            for data in read_range(source_file, offset_bytes, chunk.size_bytes):
                sha.update(data)
                write_range(target_file, offset_bytes, data)
                offset_bytes += len(data)
        if sha.digest() != files[chunk.path].chunk_hash(chunk.chunk):
            where = escape_name(f"{source}/{chunk.path}")
            raise ManifestMismatch(
                f"{where}: chunk {chunk.chunk} is damaged; transfer the checkpoint again"
            )


def _finish_and_rename(
    folder: Path, temporary: TreeLocation, manifest: Manifest, owner: FileOwner | None
) -> None:
    with translate_os_errors(folder):
        for entry in reversed(manifest.entries):  # children before parents
            parent_path, _, name = entry.path.rpartition("/")
            with opened_folder(temporary, parent_path) as into:
                if owner is not None:
                    ids = (owner.user_id, owner.group_id)
                    os.chown(name, *ids, dir_fd=into, follow_symlinks=False)
                if not isinstance(entry, LinkEntry):
                    os.chmod(name, entry.mode, dir_fd=into)
        if owner is not None:
            ids = (owner.user_id, owner.group_id)
            for parent, name in reversed(_parent_directories(temporary)):
                with opened_folder(parent) as into:
                    os.chown(name, *ids, dir_fd=into, follow_symlinks=False)
            os.chown(temporary.base, *ids)  # last, so the user has no access until now
        sync_file_system(temporary)
        temporary.base.rename(folder)
        sync_folder(folder.parent)

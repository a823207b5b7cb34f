"""Verifies checkpoints on shared storage; only the manifest is transferred.

Used only if one of the two agents is older than 0.6.0.

The source syncs all files before hashing. The destination reopens and reads them, because a
matching mount name or id proves nothing and NFS only guarantees close-to-open consistency.

Above 100 GB, only file sizes and a deterministic sample of chunks are checked. That detects a wrong
file system or a large lost write, but not a flipped bit. Verify with `is_whole` before the source
deletes its copy.
"""

import hashlib
import heapq
import os
from collections.abc import Iterator
from functools import partial

from cluster.base.structs import dataclass
from esnode.migration.checkpoints.blocking import DiskThreadPool
from esnode.migration.checkpoints.disks import sync_file_system
from esnode.migration.checkpoints.errors import ManifestMismatch, escape_name, translate_os_errors
from esnode.migration.checkpoints.manifest import Digest, FileEntry, FolderEntry, Manifest
from esnode.migration.checkpoints.safe_open import TreeLocation, opened_file, opened_folder
from esnode.migration.checkpoints.tree import (
    SURVEY_SECONDS,
    FileChunk,
    FoundFile,
    chunks,
    hash_all,
    scan_tree,
)

SAMPLED_ABOVE_BYTES = 100 * 10**9
SAMPLE_COUNT = 1024
"""Chunks: 16 GiB, half a minute of hashing."""
SYNC_SECONDS = 600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedVerification:
    """The verified chunks of a shared checkpoint."""

    is_sampled: bool
    checked: tuple[FileChunk, ...]

    @property
    def checked_bytes(self) -> int:
        """The total size of the verified chunks."""
        return sum(chunk.size_bytes for chunk in self.checked)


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


def sample(
    manifest: Manifest,
    digest: Digest,
    *,
    above_bytes: int = SAMPLED_ABOVE_BYTES,
    count: int = SAMPLE_COUNT,
) -> tuple[FileChunk, ...]:
    """Return the chunks to verify: all, or a sample seeded by the digest."""
    all_chunks = _every_chunk(manifest)
    if manifest.content_bytes <= above_bytes:
        return tuple(all_chunks)

    def rank(chunk: FileChunk) -> bytes:
        where = chunk.chunk.to_bytes(8, "big") + chunk.path.encode()
        return hashlib.sha256(digest + where).digest()

    return tuple(heapq.nsmallest(count, all_chunks, key=rank))


def _every_chunk(manifest: Manifest) -> Iterator[FileChunk]:
    for _, file in manifest.files():
        yield from chunks(file.path, file.size_bytes)


async def verify_shared(
    place: TreeLocation,
    manifest: Manifest,
    digest: Digest,
    threads: DiskThreadPool,
    *,
    is_whole: bool = False,
    owner_id: int | None = None,
) -> SharedVerification:
    """Verify that the destination sees the same checkpoint at `place`.

    `owner_id` must own every file; otherwise a peer could probe other users' directories.

    Raises:
        ManifestMismatch: the files differ from the manifest.
        CheckpointRefused: the files cannot be read.
    """
    from esnode.migration.checkpoints.writer import check_same_names

    names = partial(check_same_names, place, manifest, owner_id)
    await threads.run(place, names, seconds=SURVEY_SECONDS)
    above_bytes = manifest.content_bytes if is_whole else SAMPLED_ABOVE_BYTES
    chosen = sample(manifest, digest, above_bytes=above_bytes)
    hashes = await hash_all(place, chosen, {}, threads)
    files: dict[str, FileEntry] = {file.path: file for _, file in manifest.files()}
    for chunk in chosen:
        if hashes[chunk] != files[chunk.path].chunk_hash(chunk.chunk):
            where = escape_name(f"{place}/{chunk.path}")
            raise ManifestMismatch(
                f"{where}: chunk {chunk.chunk} differs from the source; the destination does not "
                "see the same file system, or the writes are not visible yet"
            )
    return SharedVerification(is_sampled=manifest.content_bytes > above_bytes, checked=chosen)

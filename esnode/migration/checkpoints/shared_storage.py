"""A checkpoint that both nodes can reach: only its manifest travels, and the taker proves the rest.

Its own file because nothing is copied here. The giver puts everything on disk (`fsync` of each file
and folder, then `syncfs`) before it describes it. The taker reads it back: that a mount has the
same name, or even the same id, proves nothing. NFS shows what was closed elsewhere to whoever opens
afterwards (close-to-open), so the taker opens every file anew, after it was told.

Up to 100 GB everything is read; above that, of every file its size, and chunks that the digest
chooses, the same ones at every node. A sample finds another file system or a lost write of some
size, not one flipped bit: `prove` with `is_whole` reads everything, and belongs before the giver
lets its copy go.
"""

import hashlib
import heapq
import os
from collections.abc import Iterator
from functools import partial

from cluster.base.structs import dataclass
from esnode.migration.checkpoints.blocking import Threads
from esnode.migration.checkpoints.disks import sync_file_system
from esnode.migration.checkpoints.errors import NotTheSame, lines_for, shown
from esnode.migration.checkpoints.manifest import Digest, FileEntry, FolderEntry, Manifest
from esnode.migration.checkpoints.safe_open import Place, opened_file, opened_folder
from esnode.migration.checkpoints.tree import (
    SURVEY_SECONDS,
    ChunkOf,
    FoundFile,
    chunks,
    hash_all,
    survey,
)
from esnode.migration.checkpoints.writer import check_same_names

SAMPLED_ABOVE_BYTES = 100 * 10**9
SAMPLE_COUNT = 1024
"""Chunks: 16 GiB, half a minute of hashing."""
SYNC_SECONDS = 600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """What of a shared checkpoint was read here and found right."""

    is_sampled: bool
    checked: tuple[ChunkOf, ...]

    @property
    def checked_bytes(self) -> int:
        """So much was read."""
        return sum(one.size_bytes for one in self.checked)


async def put_on_disk(place: Place, threads: Threads, *, owner_id: int | None = None) -> None:
    """At the giver, before the checkpoint is described; with an owner, all has to be his.

    Raises:
        CheckpointRefused: the file system says that something could not be written.
    """
    await threads.run(place, partial(_sync_all, place, owner_id), seconds=SYNC_SECONDS)


def _sync_all(place: Place, owner_id: int | None) -> None:
    for one in survey(place, owner_id).found:
        with lines_for(f"{place}/{one.path}"):
            if isinstance(one, FolderEntry):
                with opened_folder(place, one.path) as descriptor:
                    os.fsync(descriptor)
            elif isinstance(one, FoundFile):
                with opened_file(place, one.path) as descriptor:
                    os.fsync(descriptor)
    with lines_for(place), opened_folder(place) as descriptor:
        os.fsync(descriptor)
    sync_file_system(place)


def sample(
    manifest: Manifest,
    digest: Digest,
    *,
    above_bytes: int = SAMPLED_ABOVE_BYTES,
    count: int = SAMPLE_COUNT,
) -> tuple[ChunkOf, ...]:
    """The chunks that are read: all, or those that the digest chooses."""
    every = _every_chunk(manifest)
    if manifest.content_bytes <= above_bytes:
        return tuple(every)

    def rank(one: ChunkOf) -> bytes:
        where = one.chunk.to_bytes(8, "big") + one.path.encode()
        return hashlib.sha256(digest + where).digest()

    return tuple(heapq.nsmallest(count, every, key=rank))


def _every_chunk(manifest: Manifest) -> Iterator[ChunkOf]:
    for _, file in manifest.files():
        yield from chunks(file.path, file.size_bytes)


async def prove(
    place: Place,
    manifest: Manifest,
    digest: Digest,
    threads: Threads,
    *,
    is_whole: bool = False,
    owner_id: int | None = None,
) -> Proof:
    """At the taker: whether the same checkpoint lies at this place here; all has to be its owner's,
    or whoever names a folder to an agent would be told what lies in it.

    Raises:
        NotTheSame: it does not; the line says what differs.
        CheckpointRefused: it cannot be read.
    """
    names = partial(check_same_names, place, manifest, owner_id)
    await threads.run(place, names, seconds=SURVEY_SECONDS)
    above_bytes = manifest.content_bytes if is_whole else SAMPLED_ABOVE_BYTES
    chosen = sample(manifest, digest, above_bytes=above_bytes)
    found = await hash_all(place, chosen, {}, threads)
    files: dict[str, FileEntry] = {file.path: file for _, file in manifest.files()}
    for one in chosen:
        if found[one] != files[one.path].chunk_hash(one.chunk):
            where = shown(f"{place}/{one.path}")
            raise NotTheSame(
                f"{where}: chunk {one.chunk} has other content here than at the giver; this node"
                " does not see the same file system, or not yet what was written to it"
            )
    return Proof(is_sampled=manifest.content_bytes > above_bytes, checked=chosen)

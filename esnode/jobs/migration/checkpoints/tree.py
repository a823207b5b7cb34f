"""Scans and hashes a checkpoint directory to build its manifest.

Rejects special files, unsafe symlinks, files that change during the read, and files with hard links
outside the tree, which may be another user's. A job's whole private directory must move as it is.
There, special files are left out, links may lead anywhere, and only a file's owner is checked.

The *manifest* lists every entry of the directory, with one SHA-256 for each fixed-size *chunk* of a
file. A *mark* is a file's fingerprint (device, inode, size and modification time), which shows
whether the file has changed since the scan. `place` is the location of the directory.
"""

import hashlib
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial

from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints import blocking
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.errors import (
    CheckpointRefused,
    escape_name,
    translate_os_errors,
)
from esnode.jobs.migration.checkpoints.manifest import (
    CHUNK_BYTES,
    ENTRIES_MAX,
    Digest,
    Entry,
    FileEntry,
    FolderEntry,
    LinkEntry,
    Manifest,
    chunks_of,
    digest_of,
    encode_manifest,
)
from esnode.jobs.migration.checkpoints.paths import fault_of_any_link, fault_of_link, fault_of_path
from esnode.jobs.migration.checkpoints.safe_open import (
    FileFingerprint,
    TreeLocation,
    file_fingerprint,
    opened_file,
    opened_folder,
    read_range,
)

HASHERS_COUNT = 2
"""Concurrent hashing threads; kept low to leave CPUs for jobs."""
PIECES_AT_ONCE = 256
SURVEY_SECONDS = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundFile:
    """A plain file, not read yet."""

    path: str
    mode: int
    mark: FileFingerprint


@dataclass(frozen=True, slots=True, kw_only=True)
class TreeScan:
    """The entries of a tree, in manifest order."""

    found: tuple[FoundFile | FolderEntry | LinkEntry, ...]

    def files(self) -> Iterator[FoundFile]:
        """Yield the regular files."""
        return (entry for entry in self.found if isinstance(entry, FoundFile))


@dataclass(frozen=True, slots=True, kw_only=True)
class HashedTree:
    """A hashed tree with its manifest and digest."""

    manifest: Manifest
    encoded: bytes
    digest: Digest
    marks: Mapping[str, FileFingerprint]
    """File fingerprints at hashing time, to detect later changes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FileChunk:
    """One chunk of a file."""

    path: str
    chunk: int
    size_bytes: int


def scan_tree(place: TreeLocation, owner_id: int | None = None) -> TreeScan:
    """List a tree without reading files. If `owner_id` is given, it must own every entry.

    Raises:
        CheckpointRefused: an entry is not allowed in a checkpoint.
    """
    entries: list[FoundFile | FolderEntry | LinkEntry] = []
    # For each inode with several names: a path, the names found, and the names that exist.
    names_seen: dict[tuple[int, int], tuple[str, int, int]] = {}
    with translate_os_errors(place), opened_folder(place) as top:
        device = os.fstat(top).st_dev
        _check_owner(place, "", os.fstat(top), owner_id)
        for entry, status in _walk(place, top, "", device):
            _check_owner(place, entry.path, status, owner_id)
            entries.append(entry)
            if len(entries) > ENTRIES_MAX:
                line = f"{place}: holds more than {ENTRIES_MAX} files and folders; pack them first"
                raise CheckpointRefused(line)
            if isinstance(entry, FoundFile) and status.st_nlink > 1 and not place.is_workdir:
                key = (status.st_dev, status.st_ino)
                _, count, _ = names_seen.get(key, ("", 0, 0))
                names_seen[key] = (entry.path, count + 1, status.st_nlink)
    for path, count, link_count in names_seen.values():
        if count < link_count:
            raise _refused(place, path, "has a hard link outside the folder; copy it instead")
    return TreeScan(found=tuple(sorted(entries, key=lambda entry: entry.path.encode())))


def _check_owner(
    location: TreeLocation, path: str, status: os.stat_result, owner_id: int | None
) -> None:
    """Prevent the privileged agent from reading another user's files for a job."""
    if owner_id is not None and status.st_uid != owner_id:
        where = escape_name(f"{location}/{path}" if path else str(location))
        raise CheckpointRefused(
            f"{where}: belongs to user {status.st_uid}, but the job runs as user {owner_id}; "
            "change its owner, or save to a directory that the job's user owns"
        )


def _walk(
    location: TreeLocation, folder: int, prefix: str, device: int
) -> Iterator[tuple[FoundFile | FolderEntry | LinkEntry, os.stat_result]]:
    for name in sorted(os.listdir(folder)):
        path = f"{prefix}{name}"
        if (fault := fault_of_path(path)) is not None:
            raise _refused(location, path, fault)
        status = os.stat(name, dir_fd=folder, follow_symlinks=False)
        mode = stat.S_IMODE(status.st_mode) & 0o777
        if stat.S_ISLNK(status.st_mode):
            target = os.readlink(name, dir_fd=folder)
            fault = (
                fault_of_any_link(target) if location.is_workdir else fault_of_link(path, target)
            )
            if fault is not None:
                raise _refused(location, path, fault)
            yield LinkEntry(path=path, target=target), status
        elif stat.S_ISREG(status.st_mode):
            yield FoundFile(path=path, mode=mode, mark=file_fingerprint(status)), status
        elif stat.S_ISDIR(status.st_mode):
            if status.st_dev != device:
                raise _refused(
                    location, path, "is another file system; keep the checkpoint on one file system"
                )
            yield FolderEntry(path=path, mode=mode), status
            flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
            deeper = os.open(name, flags, dir_fd=folder)
            try:
                yield from _walk(location, deeper, f"{path}/", device)
            finally:
                os.close(deeper)
        elif not location.is_workdir:
            raise _refused(location, path, "is neither file, folder nor link; remove it")


def _refused(location: TreeLocation, path: str, fault: str) -> CheckpointRefused:
    return CheckpointRefused(f"{escape_name(f'{location}/{path}')}: {fault}")


def changed(place: TreeLocation, path: str) -> CheckpointRefused:
    """Return the error for a file modified after it was scanned."""
    return _refused(place, path, "has changed since the checkpoint was taken; take it again")


def hash_chunk(place: TreeLocation, chunk: FileChunk, mark: FileFingerprint | None = None) -> bytes:
    """Return a chunk's SHA-256. Raises `CheckpointRefused` if the file differs from `mark`."""
    sha = hashlib.sha256()
    with translate_os_errors(f"{place}/{chunk.path}"), opened_file(place, chunk.path) as descriptor:
        if mark is not None and file_fingerprint(os.fstat(descriptor)) != mark:
            raise changed(place, chunk.path)
        for data in read_range(descriptor, chunk.chunk * CHUNK_BYTES, chunk.size_bytes):
            sha.update(data)
        if mark is not None and file_fingerprint(os.fstat(descriptor)) != mark:
            raise changed(place, chunk.path)
    return sha.digest()


def chunks(path: str, size_bytes: int) -> Iterator[FileChunk]:
    """The chunks of one file, in order."""
    for number in range(chunks_of(size_bytes)):
        length_bytes = min(CHUNK_BYTES, size_bytes - number * CHUNK_BYTES)
        yield FileChunk(path=path, chunk=number, size_bytes=length_bytes)


def batches(of: Iterable[FileChunk]) -> Iterator[tuple[FileChunk, ...]]:
    """Group small chunks into batches of about `CHUNK_BYTES`, to reduce thread overhead."""
    batch: list[FileChunk] = []
    held_bytes = 0
    for chunk in of:
        if batch and (held_bytes + chunk.size_bytes > CHUNK_BYTES or len(batch) == PIECES_AT_ONCE):
            yield tuple(batch)
            batch = []
            held_bytes = 0
        batch.append(chunk)
        held_bytes += chunk.size_bytes
    if batch:
        yield tuple(batch)


async def hash_all(
    place: TreeLocation,
    of: Iterable[FileChunk],
    marks: Mapping[str, FileFingerprint],
    threads: DiskThreadPool,
) -> dict[FileChunk, bytes]:
    """The hashes of all these chunks.

    Raises:
        CheckpointRefused: a file has changed, or cannot be read.
    """
    hashes: dict[FileChunk, bytes] = {}
    waiting = batches(of)

    def hash_batch(batch: tuple[FileChunk, ...]) -> list[bytes]:
        return [hash_chunk(place, chunk, marks.get(chunk.path)) for chunk in batch]

    async def worker() -> None:
        # The workers share one iterator, so each batch is hashed once.
        for batch in waiting:
            actual = await threads.run(place, partial(hash_batch, batch))
            hashes.update(zip(batch, actual, strict=True))

    await blocking.run_workers(worker, count=HASHERS_COUNT)
    return hashes


async def hash_tree(
    place: TreeLocation, threads: DiskThreadPool, *, owner_id: int | None = None
) -> HashedTree:
    """Build the manifest of a tree. If `owner_id` is given, it must own every entry.

    Raises:
        CheckpointRefused: the tree is invalid or changed during hashing.
    """
    scan = partial(scan_tree, place, owner_id)
    scanned = await threads.run(place, scan, seconds=SURVEY_SECONDS)
    marks = {file.path: file.mark for file in scanned.files()}
    to_hash = (chunk for path, mark in marks.items() for chunk in chunks(path, mark.size_bytes))
    hashes = await hash_all(place, to_hash, marks, threads)
    by_path: dict[str, bytearray] = {path: bytearray() for path in marks}
    for chunk in sorted(hashes, key=lambda chunk: chunk.chunk):
        by_path[chunk.path] += hashes[chunk]
    entries = tuple(_entry(entry, by_path) for entry in scanned.found)
    finish = partial(_finish, place, entries, marks, scan)
    return await threads.run(place, finish, seconds=SURVEY_SECONDS)


def _entry(entry: FoundFile | FolderEntry | LinkEntry, hashes: Mapping[str, bytearray]) -> Entry:
    if not isinstance(entry, FoundFile):
        return entry
    return FileEntry(
        path=entry.path,
        mode=entry.mode,
        size_bytes=entry.mark.size_bytes,
        hashes=bytes(hashes[entry.path]),
    )


def _finish(
    location: TreeLocation,
    entries: tuple[Entry, ...],
    marks: Mapping[str, FileFingerprint],
    scan: Callable[[], TreeScan],
) -> HashedTree:
    manifest = Manifest(entries=entries, is_workdir=location.is_workdir)
    try:
        encoded = encode_manifest(manifest)
    except Malformed as error:
        raise CheckpointRefused(f"{location}: {error}") from None
    rescanned = {file.path: file.mark for file in scan().files()}
    if rescanned != marks:
        paths = set(rescanned) ^ set(marks)  # added or removed
        paths = paths or {path for path in marks if rescanned[path] != marks[path]}
        raise changed(location, min(paths))
    return HashedTree(manifest=manifest, encoded=encoded, digest=digest_of(encoded), marks=marks)

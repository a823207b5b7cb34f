"""Writes untrusted checkpoint data to the staging area, without following symlinks.

Chunks are verified by reading them back, and again after a restart. Directories are 0700 and files
0600 until restore applies their modes. All calls block; disk errors raise `CheckpointRefused`.

The *manifest* lists the checkpoint's files, with one hash for each *chunk* of a file. The *claim*
is the size and manifest digest that the source declared before the download. A response from the
source holds *pieces*, which are byte ranges within chunks.
"""

import contextlib
import os
from collections import deque
from collections.abc import Iterator, Sequence

from cluster.base.files import CredentialsError, replace_file
from cluster.base.structs import replace
from esnode.jobs.migration.checkpoints.disks import sync_file_system
from esnode.jobs.migration.checkpoints.errors import (
    CheckpointRefused,
    ManifestMismatch,
    escape_name,
    translate_os_errors,
)
from esnode.jobs.migration.checkpoints.fetch_state import Chunk
from esnode.jobs.migration.checkpoints.manifest import (
    CHUNK_BYTES,
    FileEntry,
    FolderEntry,
    LinkEntry,
    Manifest,
    digest_of,
    encode_manifest,
)
from esnode.jobs.migration.checkpoints.requests import Piece
from esnode.jobs.migration.checkpoints.safe_open import (
    FOLDER_MODE,
    TreeLocation,
    opened_file,
    opened_folder,
    write_parts,
)
from esnode.jobs.migration.checkpoints.staging import MANIFEST, TREE, StagedCheckpoint
from esnode.jobs.migration.checkpoints.tree import FileChunk, FoundFile, hash_chunk, scan_tree


class CheckpointWriter:
    """Writes and verifies the files of one staged checkpoint."""

    def __init__(self, staged: StagedCheckpoint, manifest: Manifest) -> None:
        self.staged = staged
        self.manifest = manifest

    @property
    def _tree(self) -> TreeLocation:
        return self.staged.tree

    def prepare(self) -> None:
        """Check the manifest against the claim, then create missing directories and files."""
        encoded = encode_manifest(self.manifest)
        claim = self.staged.claim
        sizes = (len(encoded), self.manifest.content_bytes, len(self.manifest.entries))
        if digest_of(encoded) != claim.digest:
            raise CheckpointRefused(f"{self.staged.folder}: manifest digest mismatch")
        if sizes != (claim.manifest_bytes, claim.content_bytes, claim.entries_count):
            raise CheckpointRefused(
                f"{self.staged.folder}: the manifest has {sizes[1]} bytes of content in {sizes[2]}"
                f" entries, not {claim.content_bytes} in {claim.entries_count} as was claimed"
            )
        try:
            replace_file(self.staged.folder / MANIFEST, encoded)
        except CredentialsError as error:
            raise CheckpointRefused(str(error)) from None
        self._make_folder(TreeLocation(base=self.staged.folder), TREE)
        for entry in self.manifest.entries:
            if isinstance(entry, FolderEntry):
                self._make_folder(self._tree, entry.path)
            elif isinstance(entry, FileEntry):
                self._make_file(entry)

    def _make_folder(self, location: TreeLocation, path: str) -> None:
        parent, _, name = path.rpartition("/")
        with (
            translate_os_errors(f"{location}/{path}"),
            opened_folder(location, parent) as folder,
            contextlib.suppress(FileExistsError),
        ):
            os.mkdir(name, FOLDER_MODE, dir_fd=folder)

    def _make_file(self, entry: FileEntry) -> None:
        with (
            translate_os_errors(f"{self._tree}/{entry.path}"),
            opened_file(self._tree, entry.path, os.O_RDWR | os.O_CREAT) as descriptor,
        ):
            if os.fstat(descriptor).st_size > entry.size_bytes:
                os.ftruncate(descriptor, entry.size_bytes)

    def written(self) -> Iterator[tuple[Chunk, FileChunk]]:
        """Yield chunks that may already be present, judging by file size."""
        for number, entry in self.manifest.files():
            path = entry.path
            with (
                translate_os_errors(f"{self._tree}/{path}"),
                opened_file(self._tree, path) as descriptor,
            ):
                length_bytes = os.fstat(descriptor).st_size
            for chunk in range(entry.chunk_count):
                size_bytes = entry.chunk_bytes(chunk)
                if chunk * CHUNK_BYTES + size_bytes <= length_bytes:
                    yield (number, chunk), FileChunk(path=path, chunk=chunk, size_bytes=size_bytes)

    def hash_of(self, chunk: Chunk) -> bytes:
        """Return the expected SHA-256 of a chunk."""
        return self._file(chunk[0]).chunk_hash(chunk[1])

    def store(self, pieces: Sequence[Piece], parts: Sequence[bytes]) -> None:
        """Write the pieces of a response. Raises `NoDiskSpace` if the disk is full."""
        left = deque(memoryview(part) for part in parts)
        for piece in pieces:
            path = self._file(piece.entry).path
            with (
                translate_os_errors(f"{self._tree}/{path}"),
                opened_file(self._tree, path, os.O_WRONLY) as descriptor,
            ):
                offset_bytes = piece.chunk * CHUNK_BYTES + piece.offset_bytes
                write_parts(descriptor, offset_bytes, _take(left, piece.size_bytes))

    def check(self, complete: Sequence[Chunk]) -> tuple[Chunk, ...]:
        """Read chunks back and return those with a hash mismatch."""
        wrong = []
        for chunk in complete:
            entry, index = chunk
            file = self._file(entry)
            path = file.path
            size_bytes = file.chunk_bytes(index)
            file_chunk = FileChunk(path=path, chunk=index, size_bytes=size_bytes)
            if hash_chunk(self._tree, file_chunk) != self.hash_of(chunk):
                wrong.append(chunk)
            elif size_bytes == CHUNK_BYTES:
                # Sync full chunks incrementally; small files are synced at the end.
                with (
                    translate_os_errors(f"{self._tree}/{path}"),
                    opened_file(self._tree, path) as descriptor,
                ):
                    os.fdatasync(descriptor)
        return tuple(wrong)

    def _file(self, number: int) -> FileEntry:
        entry = self.manifest.file(number)
        assert entry is not None
        return entry

    def finish(self) -> None:
        """Create symlinks, check the tree and sync it. Raises `ManifestMismatch`."""
        for entry in self.manifest.entries:
            if isinstance(entry, LinkEntry):
                parent, _, name = entry.path.rpartition("/")
                with (
                    translate_os_errors(f"{self._tree}/{entry.path}"),
                    opened_folder(self._tree, parent) as folder,
                    contextlib.suppress(FileExistsError),
                ):
                    os.symlink(entry.target, name, dir_fd=folder)
        _check_same_names(self._tree, self.manifest)
        # The restore trusts the hashes of the files that are older than the manifest.
        with translate_os_errors(self.staged.folder):
            os.utime(self.staged.folder / MANIFEST)
        sync_file_system(self._tree)


def _take(left: deque[memoryview], size_bytes: int) -> list[memoryview]:
    """Pop `size_bytes` from the front of the buffers without copying."""
    taken: list[memoryview] = []
    while size_bytes:
        part = left.popleft()
        if len(part) > size_bytes:
            left.appendleft(part[size_bytes:])
            part = part[:size_bytes]
        taken.append(part)
        size_bytes -= len(part)
    return taken


def _check_same_names(place: TreeLocation, manifest: Manifest) -> None:
    """Compare names, types, sizes and links with the manifest.

    Raises:
        ManifestMismatch: an entry differs.
    """
    place = replace(place, is_workdir=manifest.is_workdir)
    expected = {entry.path: _shape(entry) for entry in manifest.entries}
    actual = {entry.path: _shape(entry) for entry in scan_tree(place, None).found}
    for path in (*expected, *actual):
        if expected.get(path) != actual.get(path):
            where = escape_name(f"{place}/{path}")
            raise ManifestMismatch(
                f"{where}: is {actual.get(path, 'missing')} and should be"
                f" {expected.get(path, 'missing')}; the two are not the same checkpoint"
            )


def _shape(entry: FoundFile | FileEntry | FolderEntry | LinkEntry) -> str:
    match entry:
        case FoundFile(mark=mark):
            return f"a file of {mark.size_bytes} bytes"
        case FileEntry(size_bytes=size_bytes):
            return f"a file of {size_bytes} bytes"
        case FolderEntry():
            return "a folder"
        case LinkEntry(target=target):
            return f"a link to {escape_name(target)}"

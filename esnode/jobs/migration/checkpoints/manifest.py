"""The checkpoint manifest and its canonical encoding.

Equal digests imply equal names, modes, links and content. Manifests are untrusted input; all bounds
are checked here.

The encoding is a sequence of documents with u32 length prefixes: `[1, "checkpoint", chunk bytes,
entries, content bytes]`, then the entries sorted bytewise by path. Files have one SHA-256 per 16
MiB chunk. Ownership and setuid bits are not stored. A job's whole private directory has "workdir"
in place of "checkpoint".
"""

import hashlib
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import field
from typing import NewType, TypeAlias

from cluster.base.codec import DOCUMENT_BYTES_MAX, Document, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_bytes, read_number, read_text
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.errors import escape_name
from esnode.jobs.migration.checkpoints.paths import (
    fault_of_any_link,
    fault_of_link,
    fault_of_path,
    parent_of,
)

Digest = NewType("Digest", bytes)
"""The SHA-256 of an encoded manifest; identifies a checkpoint."""

FORMAT = 1
CHUNK_BYTES = 16 * 1024 * 1024
HASH_BYTES = 32
MODE_MAX = 0o777
ENTRIES_MAX = 200_000
CONTENT_BYTES_MAX = 16 * 2**40
MANIFEST_BYTES_MAX = 64 * 1024 * 1024
"""Fits the hashes for `CONTENT_BYTES_MAX` plus a realistic number of paths."""
_HASHES_AT_ONCE = 1024 * HASH_BYTES
"""Hash bytes per document; files over 16 GiB span several documents."""
_LENGTH = struct.Struct(">I")


@dataclass(frozen=True, slots=True, kw_only=True)
class FolderEntry:
    """A folder."""

    path: str
    mode: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FileEntry:
    """A plain file."""

    path: str
    mode: int
    size_bytes: int
    hashes: bytes = field(repr=False)
    """SHA-256 of each chunk, one after another."""

    @property
    def chunk_count(self) -> int:
        """The number of chunks; 0 for an empty file."""
        return chunks_of(self.size_bytes)

    def chunk_bytes(self, chunk: int) -> int:
        """Return the size of a chunk."""
        return min(CHUNK_BYTES, self.size_bytes - chunk * CHUNK_BYTES)

    def chunk_hash(self, chunk: int) -> bytes:
        """Return the expected SHA-256 of a chunk."""
        return self.hashes[chunk * HASH_BYTES : (chunk + 1) * HASH_BYTES]


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkEntry:
    """A symbolic link. It stays within the tree, unless that is a whole working directory."""

    path: str
    target: str


Entry: TypeAlias = FolderEntry | FileEntry | LinkEntry


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """A checkpoint's entries; directories precede their contents."""

    entries: tuple[Entry, ...]
    is_workdir: bool = False
    """The entries are a job's whole private directory."""

    @property
    def content_bytes(self) -> int:
        """The total size of all files."""
        return sum(entry.size_bytes for entry in self.entries if isinstance(entry, FileEntry))

    def files(self) -> Iterator[tuple[int, FileEntry]]:
        """Yield each file with its entry index."""
        return (
            (number, entry)
            for number, entry in enumerate(self.entries)
            if isinstance(entry, FileEntry)
        )

    def file(self, entry: int) -> FileEntry | None:
        """Return the file at an entry index, if any."""
        candidate = self.entries[entry] if 0 <= entry < len(self.entries) else None
        return candidate if isinstance(candidate, FileEntry) else None


def chunks_of(size_bytes: int) -> int:
    """Return the number of chunks in a file of this size."""
    return -(-size_bytes // CHUNK_BYTES)  # rounds up


def digest_of(encoded: bytes) -> Digest:
    """Return the digest of an encoded manifest."""
    return Digest(hashlib.sha256(encoded).digest())


def encode_manifest(manifest: Manifest) -> bytes:
    """Validate a manifest and return its canonical encoding. Raises `Malformed`."""
    check_entries(manifest.entries, is_workdir=manifest.is_workdir)
    kind = "workdir" if manifest.is_workdir else "checkpoint"
    head = (FORMAT, kind, CHUNK_BYTES, len(manifest.entries), manifest.content_bytes)
    encoded = bytearray()
    for document in (head, *_documents(manifest.entries)):
        data = encode_document(document)
        encoded += _LENGTH.pack(len(data)) + data
        if len(encoded) > MANIFEST_BYTES_MAX:
            raise Malformed(f"manifest exceeds {MANIFEST_BYTES_MAX} bytes; save fewer files")
    return bytes(encoded)


def decode_manifest(data: bytes) -> Manifest:
    """Decode and validate a manifest. Raises `Malformed`."""
    if len(data) > MANIFEST_BYTES_MAX:
        raise Malformed(f"manifest has {len(data)} bytes; the limit is {MANIFEST_BYTES_MAX}")
    documents = _split_documents(data)
    head = next(documents, ())
    is_workdir = head[:3] == (FORMAT, "workdir", CHUNK_BYTES)
    if len(head) != 5 or not (is_workdir or head[:3] == (FORMAT, "checkpoint", CHUNK_BYTES)):
        raise Malformed("manifest has an unknown format")
    entries = tuple(_read_entries(documents))
    check_entries(entries, is_workdir=is_workdir)
    manifest = Manifest(entries=entries, is_workdir=is_workdir)
    if head[3:] != (len(entries), manifest.content_bytes):
        raise Malformed("manifest entries do not match the header")
    if encode_manifest(manifest) != data:
        raise Malformed("manifest encoding is not canonical")
    return manifest


def check_entries(entries: Sequence[Entry], *, is_workdir: bool = False) -> None:
    """Validate the paths, order and sizes of manifest entries. Raises `Malformed`."""
    if len(entries) > ENTRIES_MAX:
        raise Malformed(f"{len(entries)} files and folders; the limit is {ENTRIES_MAX}")
    folders = {""}
    previous_path = b""
    total_bytes = 0
    for entry in entries:
        fault = _fault_of(entry, is_workdir=is_workdir)
        if fault is not None:
            raise Malformed(f"{escape_name(entry.path)}: {fault}")
        if parent_of(entry.path) not in folders:
            raise Malformed(f"{escape_name(entry.path)}: parent directory is not in the manifest")
        encoded = entry.path.encode()
        if encoded <= previous_path:
            raise Malformed(f"{escape_name(entry.path)}: duplicate or out of order")
        previous_path = encoded
        if isinstance(entry, FolderEntry):
            folders.add(entry.path)
        elif isinstance(entry, FileEntry):
            total_bytes += entry.size_bytes
    if total_bytes > CONTENT_BYTES_MAX:
        raise Malformed(f"{total_bytes} bytes of content; the limit is {CONTENT_BYTES_MAX}")


def _fault_of(entry: Entry, *, is_workdir: bool) -> str | None:
    fault = fault_of_path(entry.path)
    if fault is not None:
        return fault
    if isinstance(entry, LinkEntry):
        target = entry.target
        return fault_of_any_link(target) if is_workdir else fault_of_link(entry.path, target)
    if not 0 <= entry.mode <= MODE_MAX:
        return "unsupported file mode"
    if isinstance(entry, FolderEntry):
        return None
    if not 0 <= entry.size_bytes <= CONTENT_BYTES_MAX:
        return "file size is out of range"
    if len(entry.hashes) != entry.chunk_count * HASH_BYTES:
        return "hash count does not match chunk count"
    return None


def _documents(entries: Iterable[Entry]) -> Iterator[Document]:
    for entry in entries:
        match entry:
            case FolderEntry(path=path, mode=mode):
                yield ("folder", path, mode)
            case LinkEntry(path=path, target=target):
                yield ("link", path, target)
            case FileEntry(path=path, mode=mode, size_bytes=size, hashes=hashes):
                yield ("file", path, mode, size, hashes[:_HASHES_AT_ONCE])
                for begin in range(_HASHES_AT_ONCE, len(hashes), _HASHES_AT_ONCE):
                    yield ("more", hashes[begin : begin + _HASHES_AT_ONCE])


def _split_documents(data: bytes) -> Iterator[Document]:
    view = memoryview(data)
    begin = 0
    while begin < len(data):
        if len(data) - begin < _LENGTH.size:
            raise Malformed("manifest ends within a length prefix")
        (length,) = _LENGTH.unpack_from(view, begin)
        begin += _LENGTH.size
        if not 0 < length <= min(DOCUMENT_BYTES_MAX, len(data) - begin):
            raise Malformed("manifest ends within an entry")
        yield decode_document(bytes(view[begin : begin + length]))
        begin += length


def _read_entries(documents: Iterator[Document]) -> Iterator[Entry]:
    count = 0
    upcoming: Document | None = next(documents, None)
    while upcoming is not None:
        count += 1
        if count > ENTRIES_MAX:
            raise Malformed(f"manifest has more than {ENTRIES_MAX} entries")
        kind, *fields = upcoming if upcoming else (None,)
        upcoming = next(documents, None)
        match kind, fields:
            case "folder", [path, mode]:
                yield FolderEntry(path=read_text(path), mode=read_number(mode))
            case "link", [path, target]:
                yield LinkEntry(path=read_text(path), target=read_text(target))
            case "file", [path, mode, size, hashes]:
                gathered = bytearray(read_bytes(hashes))
                while upcoming is not None and len(upcoming) == 2 and upcoming[0] == "more":
                    gathered += read_bytes(upcoming[1])
                    upcoming = next(documents, None)
                yield FileEntry(
                    path=read_text(path),
                    mode=read_number(mode),
                    size_bytes=read_number(size),
                    hashes=bytes(gathered),
                )
            case _:
                raise Malformed("manifest has an entry of an unknown kind")

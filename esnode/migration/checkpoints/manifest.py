"""What a checkpoint consists of, and its one form as bytes.

Pure. Its own file because the digest of a checkpoint is the SHA-256 of these bytes: two nodes that
have the same digest have the same names, modes, links and content. A manifest is read from
strangers, so every bound is checked here and nothing else has to. It must not know where the files
lie.

The bytes are documents, each behind its length (u32): `[1, "checkpoint", bytes of a chunk, entries,
bytes of content]`, then the entries in order of their paths as bytes. A file's chunks have 16 MiB,
the last one the rest; of each the SHA-256 is kept. Bits of ownership and setuid are not kept.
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
from esnode.migration.checkpoints.errors import shown
from esnode.migration.checkpoints.paths import fault_of_link, fault_of_path, parent_of

Digest = NewType("Digest", bytes)
"""The SHA-256 of a manifest's bytes: the name of a checkpoint."""

FORMAT = 1
CHUNK_BYTES = 16 * 1024 * 1024
HASH_BYTES = 32
MODE_MAX = 0o777
ENTRIES_MAX = 200_000
CONTENT_BYTES_MAX = 16 * 2**40
MANIFEST_BYTES_MAX = 64 * 1024 * 1024
"""Holds the hashes of the longest content, and more names than any job has saved."""
_HASHES_AT_ONCE = 1024 * HASH_BYTES
"""In one document; a file of more than 16 GiB takes several."""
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
        """How many chunks it has; an empty file none."""
        return chunks_of(self.size_bytes)

    def chunk_bytes(self, chunk: int) -> int:
        """How long a chunk is."""
        return min(CHUNK_BYTES, self.size_bytes - chunk * CHUNK_BYTES)

    def chunk_hash(self, chunk: int) -> bytes:
        """What a chunk's SHA-256 has to be."""
        return self.hashes[chunk * HASH_BYTES : (chunk + 1) * HASH_BYTES]


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkEntry:
    """A symbolic link that stays within the checkpoint."""

    path: str
    target: str


Entry: TypeAlias = FolderEntry | FileEntry | LinkEntry


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """A checkpoint's entries; each folder before what lies in it."""

    entries: tuple[Entry, ...]

    @property
    def content_bytes(self) -> int:
        """What all files hold together."""
        return sum(one.size_bytes for one in self.entries if isinstance(one, FileEntry))

    def files(self) -> Iterator[tuple[int, FileEntry]]:
        """The files, each with its place among the entries."""
        return (
            (number, one) for number, one in enumerate(self.entries) if isinstance(one, FileEntry)
        )

    def file(self, entry: int) -> FileEntry | None:
        """The file at this place; None if there is none."""
        found = self.entries[entry] if 0 <= entry < len(self.entries) else None
        return found if isinstance(found, FileEntry) else None


def chunks_of(size_bytes: int) -> int:
    """How many chunks so much content has."""
    return -(-size_bytes // CHUNK_BYTES)


def digest_of(encoded: bytes) -> Digest:
    """The name of the checkpoint that has this manifest."""
    return Digest(hashlib.sha256(encoded).digest())


def encode_manifest(manifest: Manifest) -> bytes:
    """Its one form.

    Raises:
        Malformed: there is none, since it breaks a rule; the line says which.
    """
    check_entries(manifest.entries)
    head = (FORMAT, "checkpoint", CHUNK_BYTES, len(manifest.entries), manifest.content_bytes)
    encoded = bytearray()
    for document in (head, *_documents(manifest.entries)):
        data = encode_document(document)
        encoded += _LENGTH.pack(len(data)) + data
        if len(encoded) > MANIFEST_BYTES_MAX:
            raise Malformed(f"a manifest of more than {MANIFEST_BYTES_MAX} bytes; save fewer files")
    return bytes(encoded)


def decode_manifest(data: bytes) -> Manifest:
    """The manifest that these bytes are.

    Raises:
        Malformed: they are none.
    """
    if len(data) > MANIFEST_BYTES_MAX:
        raise Malformed(f"a manifest of {len(data)} bytes; at most {MANIFEST_BYTES_MAX} are read")
    documents = _cut(data)
    head = next(documents, ())
    if len(head) != 5 or head[:3] != (FORMAT, "checkpoint", CHUNK_BYTES):
        raise Malformed("a manifest of an unknown format")
    entries = tuple(_read_entries(documents))
    check_entries(entries)
    manifest = Manifest(entries=entries)
    if head[3:] != (len(entries), manifest.content_bytes):
        raise Malformed("a manifest whose entries are not those that it announces")
    if encode_manifest(manifest) != data:
        raise Malformed("a manifest that is not in its one form")
    return manifest


def check_entries(entries: Sequence[Entry]) -> None:
    """Whether these may be a checkpoint.

    Raises:
        Malformed: not so; the line says where.
    """
    if len(entries) > ENTRIES_MAX:
        raise Malformed(f"{len(entries)} files and folders; at most {ENTRIES_MAX} are carried")
    folders = {""}
    before = b""
    total_bytes = 0
    for entry in entries:
        fault = _fault_of(entry)
        if fault is not None:
            raise Malformed(f"{shown(entry.path)}: {fault}")
        if parent_of(entry.path) not in folders:
            raise Malformed(f"{shown(entry.path)}: lies in no folder of the checkpoint")
        encoded = entry.path.encode()
        if encoded <= before:
            raise Malformed(f"{shown(entry.path)}: stands twice, or out of order")
        before = encoded
        if isinstance(entry, FolderEntry):
            folders.add(entry.path)
        elif isinstance(entry, FileEntry):
            total_bytes += entry.size_bytes
    if total_bytes > CONTENT_BYTES_MAX:
        raise Malformed(f"{total_bytes} bytes of content; at most {CONTENT_BYTES_MAX} are carried")


def _fault_of(entry: Entry) -> str | None:
    fault = fault_of_path(entry.path)
    if fault is not None:
        return fault
    if isinstance(entry, LinkEntry):
        return fault_of_link(entry.path, entry.target)
    if not 0 <= entry.mode <= MODE_MAX:
        return "its mode is none that is carried"
    if isinstance(entry, FolderEntry):
        return None
    if not 0 <= entry.size_bytes <= CONTENT_BYTES_MAX:
        return "its size is none that is carried"
    if len(entry.hashes) != entry.chunk_count * HASH_BYTES:
        return "its hashes are not one for each chunk"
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


def _cut(data: bytes) -> Iterator[Document]:
    view, begin = memoryview(data), 0
    while begin < len(data):
        if len(data) - begin < _LENGTH.size:
            raise Malformed("a manifest that ends within a length")
        (length,) = _LENGTH.unpack_from(view, begin)
        begin += _LENGTH.size
        if not 0 < length <= min(DOCUMENT_BYTES_MAX, len(data) - begin):
            raise Malformed("a manifest that ends within an entry")
        yield decode_document(bytes(view[begin : begin + length]))
        begin += length


def _read_entries(documents: Iterator[Document]) -> Iterator[Entry]:
    count = 0
    held: Document | None = next(documents, None)
    while held is not None:
        count += 1
        if count > ENTRIES_MAX:
            raise Malformed(f"a manifest of more than {ENTRIES_MAX} entries")
        kind, *fields = held if held else (None,)
        held = next(documents, None)
        match kind, fields:
            case "folder", [path, mode]:
                yield FolderEntry(path=read_text(path), mode=read_number(mode))
            case "link", [path, target]:
                yield LinkEntry(path=read_text(path), target=read_text(target))
            case "file", [path, mode, size, hashes]:
                gathered = bytearray(read_bytes(hashes))
                while held is not None and len(held) == 2 and held[0] == "more":
                    gathered += read_bytes(held[1])
                    held = next(documents, None)
                yield FileEntry(
                    path=read_text(path),
                    mode=read_number(mode),
                    size_bytes=read_number(size),
                    hashes=bytes(gathered),
                )
            case _:
                raise Malformed("a manifest with an entry of an unknown kind")

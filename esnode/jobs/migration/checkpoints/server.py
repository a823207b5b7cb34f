"""Serves ranges of offered checkpoints to authorized destinations.

A request needs the right certificate, a valid token and an active offer; the error does not reveal
which check failed. Files modified since hashing are refused, and the destination's hash check
catches undetected changes.

The source of a migration registers an *offer* for one stopped job's checkpoint. The destination
then requests the *manifest*, which lists the files with their hashes, and byte ranges of the files
(*pieces*).
"""

import os
import weakref
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Protocol

from cluster.base.errors import PeerFault
from cluster.base.ids import KeyId
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused, translate_os_errors
from esnode.jobs.migration.checkpoints.manifest import CHUNK_BYTES, Manifest
from esnode.jobs.migration.checkpoints.requests import (
    CheckpointRequest,
    ManifestRange,
    Pieces,
    TransferId,
    is_token,
    make_token,
)
from esnode.jobs.migration.checkpoints.safe_open import (
    FileFingerprint,
    TreeLocation,
    file_fingerprint,
    opened_file,
    read_range,
)
from esnode.jobs.migration.checkpoints.tree import changed

PART_BYTES = 60 * 1024
"""Response part size; leaves room for stream framing."""
ANSWERS_MAX = 4
"""Limit on buffered responses per destination."""
NO_SUCH_OFFER = "this checkpoint is not offered to the requesting node"


class Caller(Protocol):
    """A peer authenticated by its certificate."""

    @property
    def node_id(self) -> KeyId:
        """The peer's node id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointOffer:
    """A checkpoint that one destination may download."""

    passage: TransferId
    destination_id: KeyId
    place: TreeLocation
    manifest: Manifest
    encoded: bytes
    marks: Mapping[str, FileFingerprint]
    """File fingerprints at hashing time, to detect later changes."""


class _Parts:
    """A response buffer; a class so that a finalizer can track its lifetime."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def __iter__(self) -> Iterator[bytes]:
        view = memoryview(self._data)
        for begin in range(0, len(view), PART_BYTES):
            yield bytes(view[begin : begin + PART_BYTES])


class CheckpointServer:
    """Serves this node's offered checkpoints."""

    def __init__(self, *, secret: bytes, threads: DiskThreadPool) -> None:
        """`secret` is the 32-byte token key; reuse it to keep tokens valid across restarts."""
        self._secret = secret
        self._threads = threads
        self._offers: dict[TransferId, CheckpointOffer] = {}
        self._buffered_counts: Counter[KeyId] = Counter()
        """Buffered responses, by destination."""
        self.sent_bytes_total = 0
        self.refused_total = 0

    def offer(self, offer: CheckpointOffer) -> bytes:
        """Register an offer and return its access token."""
        self._offers[offer.passage] = offer
        return make_token(self._secret, offer.passage, offer.destination_id)

    def withdraw(self, passage: TransferId) -> None:
        """Stop serving a checkpoint."""
        self._offers.pop(passage, None)

    async def answer(self, caller: Caller, request: CheckpointRequest) -> Iterable[bytes]:
        """Serve one request. Raises `PeerFault` to refuse it."""
        try:
            parts = await self._answer(caller, request)
        except PeerFault:
            self.refused_total += 1
            raise
        return parts

    async def _answer(self, caller: Caller, request: CheckpointRequest) -> Iterable[bytes]:
        is_allowed = is_token(request.token, self._secret, request.passage, caller.node_id)
        offer = self._offers.get(request.passage)
        if not is_allowed or offer is None or offer.destination_id != caller.node_id:
            raise PeerFault(NO_SUCH_OFFER)
        if self._buffered_counts[offer.destination_id] >= ANSWERS_MAX:
            raise PeerFault("too many pending responses; retry")
        # The slot is held from the read until the response is garbage collected.
        self._buffered_counts[offer.destination_id] += 1
        parts: _Parts | None = None
        try:
            match request.wanted:
                case ManifestRange(offset_bytes=begin, size_bytes=size):
                    parts = _Parts(offer.encoded[begin : begin + size])
                    self.sent_bytes_total += len(offer.encoded[begin : begin + size])
                case Pieces() as pieces:
                    read = partial(_read, offer, pieces)
                    try:
                        data = await self._threads.run(offer.place, read)
                    except CheckpointRefused as error:
                        raise PeerFault(str(error)) from None
                    parts = _Parts(data)
                    self.sent_bytes_total += len(data)
        finally:
            if parts is None:
                self._release(offer.destination_id)
            else:
                weakref.finalize(parts, self._release, offer.destination_id)
        return parts

    def _release(self, destination_id: KeyId) -> None:
        self._buffered_counts[destination_id] -= 1
        if not self._buffered_counts[destination_id]:
            del self._buffered_counts[destination_id]


def _read(offer: CheckpointOffer, request: Pieces) -> bytes:
    gathered: list[bytes] = []
    for piece in request.pieces:
        entry = offer.manifest.file(piece.entry)
        if entry is None or piece.chunk >= entry.chunk_count:
            raise PeerFault("requested file or chunk does not exist")
        if piece.offset_bytes + piece.size_bytes > entry.chunk_bytes(piece.chunk):
            raise PeerFault("requested piece extends past the end of its chunk")
        begin_bytes = piece.chunk * CHUNK_BYTES + piece.offset_bytes
        with (
            translate_os_errors(f"{offer.place}/{entry.path}"),
            opened_file(offer.place, entry.path, os.O_RDONLY) as descriptor,
        ):
            before = file_fingerprint(os.fstat(descriptor))
            gathered += read_range(descriptor, begin_bytes, piece.size_bytes)
            if (
                before != offer.marks.get(entry.path)
                or file_fingerprint(os.fstat(descriptor)) != before
            ):
                raise changed(offer.place, entry.path)
    return b"".join(gathered)

"""The giver's end: answers whoever holds a token with the ranges of an offered checkpoint.

Its own file because every limit on a taker stands here. Who asks is told by its certificate, what
for by the token, and whether it is still offered by this object; which of them is wrong is not
said. A file that is no longer what it was when the checkpoint was taken is refused; what changed
unseen is found by the taker, by its hash. It must not know what a stream is.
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
from esnode.migration.checkpoints.blocking import Threads
from esnode.migration.checkpoints.errors import CheckpointRefused, lines_for
from esnode.migration.checkpoints.manifest import CHUNK_BYTES, Manifest
from esnode.migration.checkpoints.requests import (
    ManifestRange,
    Passage,
    Pieces,
    decode_question,
    is_token,
    make_token,
)
from esnode.migration.checkpoints.safe_open import Mark, Place, mark_of, opened_file, read_range
from esnode.migration.checkpoints.tree import changed

PART_BYTES = 60 * 1024
"""Of a part of an answer; a frame around it still fits what a stream carries."""
ANSWERS_MAX = 4
"""Of one taker, read and not yet taken: each may hold as much as one range."""
NO_SUCH_OFFER = "this checkpoint is not offered to this node"


class Caller(Protocol):
    """Whoever asks, as its certificate proves."""

    @property
    def node_id(self) -> KeyId:
        """Its id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    """A checkpoint that one node may take."""

    passage: Passage
    taker_id: KeyId
    place: Place
    manifest: Manifest
    encoded: bytes
    marks: Mapping[str, Mark]
    """What each file was when it was described."""
    is_shared: bool = False
    """The taker sees the same files: it is told what they should be, and given none."""


class _Parts:
    """An answer; an object, so that it is noticed when the last one drops it."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def __iter__(self) -> Iterator[bytes]:
        view = memoryview(self._data)
        for begin in range(0, len(view), PART_BYTES):
            yield bytes(view[begin : begin + PART_BYTES])


class Serving:
    """All checkpoints that others may take from here."""

    def __init__(self, *, secret: bytes, threads: Threads) -> None:
        """Make tokens of this secret: 32 bytes that nobody else knows, the same after a restart if
        tokens that were given out shall hold.
        """
        self._secret = secret
        self._threads = threads
        self._offers: dict[Passage, Offer] = {}
        self._held: Counter[KeyId] = Counter()
        """Answers that are read and not taken yet, by taker."""
        self.sent_bytes_total = 0
        self.refused_total = 0

    def offer(self, offer: Offer) -> bytes:
        """Let a node take this; the token that it needs."""
        self._offers[offer.passage] = offer
        return make_token(self._secret, offer.passage, offer.taker_id)

    def withdraw(self, passage: Passage) -> None:
        """Nobody takes it any more."""
        self._offers.pop(passage, None)

    async def answer(self, caller: Caller, body: bytes) -> Iterable[bytes]:
        """Answer one question.

        Raises:
            PeerFault: it is refused; one line.
        """
        try:
            parts = await self._answer(caller, body)
        except PeerFault:
            self.refused_total += 1
            raise
        return parts

    async def _answer(self, caller: Caller, body: bytes) -> Iterable[bytes]:
        question = decode_question(body)
        is_allowed = is_token(question.token, self._secret, question.passage, caller.node_id)
        offer = self._offers.get(question.passage)
        if not is_allowed or offer is None or offer.taker_id != caller.node_id:
            raise PeerFault(NO_SUCH_OFFER)
        if self._held[offer.taker_id] >= ANSWERS_MAX:
            raise PeerFault("too many answers are not taken yet; ask again")
        # Counted while it is read, and from then on for as long as anybody holds it.
        self._held[offer.taker_id] += 1
        parts: _Parts | None = None
        try:
            match question.wanted:
                case ManifestRange(offset_bytes=begin, size_bytes=size):
                    parts = _Parts(offer.encoded[begin : begin + size])
                    self.sent_bytes_total += len(offer.encoded[begin : begin + size])
                case Pieces() if offer.is_shared:
                    raise PeerFault("the files are shared: their description alone is given")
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
                self._release(offer.taker_id)
            else:
                weakref.finalize(parts, self._release, offer.taker_id)
        return parts

    def _release(self, taker_id: KeyId) -> None:
        self._held[taker_id] -= 1
        if not self._held[taker_id]:
            del self._held[taker_id]


def _read(offer: Offer, wanted: Pieces) -> bytes:
    gathered: list[bytes] = []
    for piece in wanted.pieces:
        entry = offer.manifest.file(piece.entry)
        if entry is None or piece.chunk >= entry.chunk_count:
            raise PeerFault("a question for a file or chunk that there is not")
        if piece.offset_bytes + piece.size_bytes > entry.chunk_bytes(piece.chunk):
            raise PeerFault("a question for a piece that reaches behind its chunk")
        begin_bytes = piece.chunk * CHUNK_BYTES + piece.offset_bytes
        with (
            lines_for(f"{offer.place}/{entry.path}"),
            opened_file(offer.place, entry.path, os.O_RDONLY) as descriptor,
        ):
            before = mark_of(os.fstat(descriptor))
            gathered += read_range(descriptor, begin_bytes, piece.size_bytes)
            if before != offer.marks.get(entry.path) or mark_of(os.fstat(descriptor)) != before:
                raise changed(offer.place, entry.path)
    return b"".join(gathered)

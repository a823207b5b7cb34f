"""Wire format and access tokens for checkpoint requests.

A request names a transfer, a token and byte ranges; the response is the raw bytes. The token binds
job, epoch, destination and digest. The destination's identity comes from its certificate, never
from the request.

A field or parameter named `passage` is the `TransferId`. The *digest* is the hash of the
checkpoint's manifest, and the *epoch* is a number that increases with each change of the job's
node.
"""

import hashlib
import hmac
from collections.abc import Sequence
from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_number
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.manifest import (
    CHUNK_BYTES,
    CONTENT_BYTES_MAX,
    ENTRIES_MAX,
    HASH_BYTES,
    MANIFEST_BYTES_MAX,
    Digest,
)

CHECKPOINT_RPC = "checkpoint"
"""The peer RPC kind."""
FORMAT = 1
TOKEN_BYTES = 32
SECRET_BYTES = 32
JOB_CHARACTERS_MAX = 64
EPOCH_MAX = 2**32
RANGE_BYTES_MAX = 4 * 1024 * 1024
"""Limit on one response, which both nodes hold in memory."""
PIECES_MAX = 128
_TOKEN_LABEL = "esnode checkpoint 1"


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferId:
    """Identifies a transfer by job, ownership epoch and checkpoint digest."""

    job: str
    epoch: int
    digest: Digest


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece:
    """A range within one chunk of one file."""

    entry: int
    """Index in the manifest."""
    chunk: int
    offset_bytes: int
    """Within the chunk."""
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ManifestRange:
    """Requests a byte range of the encoded manifest."""

    offset_bytes: int
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Pieces:
    """Requests file ranges; the response concatenates them."""

    pieces: tuple[Piece, ...]

    @property
    def size_bytes(self) -> int:
        """The expected response size."""
        return sum(piece.size_bytes for piece in self.pieces)


RequestedRanges: TypeAlias = ManifestRange | Pieces


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointRequest:
    """A request for checkpoint data."""

    passage: TransferId
    token: bytes = field(repr=False)
    wanted: RequestedRanges


def make_token(secret: bytes, passage: TransferId, destination_id: bytes) -> bytes:
    """Return a token valid for one destination and one transfer (HMAC-SHA-256, RFC 2104)."""
    signed_fields = (_TOKEN_LABEL, passage.job, passage.epoch, destination_id, passage.digest)
    return hmac.digest(secret, encode_document(signed_fields), hashlib.sha256)


def is_token(token: bytes, secret: bytes, passage: TransferId, destination_id: bytes) -> bool:
    """Verify a token in constant time."""
    return hmac.compare_digest(token, make_token(secret, passage, destination_id))


def encode_checkpoint_request(question: CheckpointRequest) -> bytes:
    """Encode a checkpoint request."""
    passage = question.passage
    head = (FORMAT, passage.job, passage.epoch, passage.digest, question.token)
    match question.wanted:
        case ManifestRange(offset_bytes=offset, size_bytes=size):
            rest: Document = ("manifest", offset, size)
        case Pieces(pieces=pieces):
            rest = (
                "pieces",
                tuple(
                    (piece.entry, piece.chunk, piece.offset_bytes, piece.size_bytes)
                    for piece in pieces
                ),
            )
    return encode_document((*head, *rest))


def decode_checkpoint_request(data: bytes) -> CheckpointRequest:
    """Decode a checkpoint request. Raises `Malformed`."""
    document = decode_document(data)
    # `True == 1` in Python, so a boolean would otherwise pass for the format version.
    if len(document) < 7 or document[0] is True or document[0] != FORMAT:
        raise Malformed("checkpoint request in an unknown format")
    _, job, epoch, digest, token, kind, *rest = document
    if not isinstance(job, str) or not 0 < len(job) <= JOB_CHARACTERS_MAX or not job.isprintable():
        raise Malformed("checkpoint request without a job")
    if not isinstance(digest, bytes) or len(digest) != HASH_BYTES:
        raise Malformed("checkpoint request without its digest")
    if not isinstance(token, bytes) or len(token) != TOKEN_BYTES:
        raise Malformed("checkpoint request without a token")
    return CheckpointRequest(
        passage=TransferId(job=job, epoch=read_number(epoch, EPOCH_MAX), digest=Digest(digest)),
        token=token,
        wanted=_read_wanted(kind, rest),
    )


def _read_wanted(kind: Value, fields: Sequence[Value]) -> RequestedRanges:
    match kind, fields:
        case "manifest", [offset, size, *_]:
            return ManifestRange(
                offset_bytes=read_number(offset, MANIFEST_BYTES_MAX),
                size_bytes=read_number(size, RANGE_BYTES_MAX, at_least=1),
            )
        case "pieces", [tuple(pieces), *_]:
            if not 0 < len(pieces) <= PIECES_MAX:
                raise Malformed(f"checkpoint request must have 1 to {PIECES_MAX} pieces")
            request = Pieces(pieces=tuple(map(_read_piece, pieces)))
            if request.size_bytes > RANGE_BYTES_MAX:
                raise Malformed(f"checkpoint request for more than {RANGE_BYTES_MAX} bytes")
            return request
        case _:
            raise Malformed("checkpoint request of an unknown kind")


def _read_piece(value: Value) -> Piece:
    if not isinstance(value, tuple) or len(value) != 4:
        raise Malformed("checkpoint request with a malformed piece")
    entry, chunk, offset, size = value
    piece = Piece(
        entry=read_number(entry, ENTRIES_MAX),
        chunk=read_number(chunk, CONTENT_BYTES_MAX // CHUNK_BYTES),
        offset_bytes=read_number(offset, CHUNK_BYTES),
        size_bytes=read_number(size, RANGE_BYTES_MAX, at_least=1),
    )
    if piece.offset_bytes + piece.size_bytes > CHUNK_BYTES:
        raise Malformed("requested piece extends into the next chunk")
    return piece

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
from dataclasses import field
from typing import Annotated, TypeAlias

from cluster.base.codec import Value, encode_document
from cluster.base.errors import Malformed
from cluster.base.rows import Form, OneOf, Row, array, blob, checked, inline, number
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.manifest import (
    CHUNK_BYTES,
    CONTENT_BYTES_MAX,
    ENTRIES_MAX,
    HASH_BYTES,
    MANIFEST_BYTES_MAX,
    Digest,
)

TOKEN_BYTES = 32
SECRET_BYTES = 32
JOB_CHARACTERS_MAX = 64
EPOCH_MAX = 2**32
RANGE_BYTES_MAX = 4 * 1024 * 1024
"""Limit on one response, which both nodes hold in memory."""
PIECES_MAX = 128
_TOKEN_LABEL = "esnode checkpoint 1"


_SIZE = number(RANGE_BYTES_MAX, at_least=1)


def _read_job(job: str) -> str:
    if not 0 < len(job) <= JOB_CHARACTERS_MAX or not job.isprintable():
        raise Malformed("checkpoint request without a job")
    return job


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferId:
    """Identifies a transfer by job, ownership epoch and checkpoint digest."""

    job: Annotated[str, checked(str, _read_job)]
    epoch: Annotated[int, number(EPOCH_MAX)]
    digest: Annotated[Digest, blob(HASH_BYTES, bytes_min=HASH_BYTES)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece:
    """A range within one chunk of one file."""

    entry: Annotated[int, number(ENTRIES_MAX)]
    """Index in the manifest."""
    chunk: Annotated[int, number(CONTENT_BYTES_MAX // CHUNK_BYTES)]
    offset_bytes: Annotated[int, number(CHUNK_BYTES)]
    """Within the chunk."""
    size_bytes: Annotated[int, _SIZE]


@dataclass(frozen=True, slots=True, kw_only=True)
class ManifestRange:
    """Requests a byte range of the encoded manifest."""

    offset_bytes: Annotated[int, number(MANIFEST_BYTES_MAX)]
    size_bytes: Annotated[int, _SIZE]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pieces:
    """Requests file ranges; the response concatenates them."""

    pieces: Annotated[tuple[Piece, ...], array(Row(Piece), PIECES_MAX)]

    @property
    def size_bytes(self) -> int:
        """The expected response size."""
        return sum(piece.size_bytes for piece in self.pieces)


RequestedRanges: TypeAlias = ManifestRange | Pieces
_RANGES: OneOf[RequestedRanges] = OneOf(Row(ManifestRange, ("manifest",)), Row(Pieces, ("pieces",)))


def _read_ranges(values: Value) -> RequestedRanges:
    ranges = _RANGES.read(values)
    if isinstance(ranges, Pieces):
        if not 0 < ranges.size_bytes <= RANGE_BYTES_MAX:
            raise Malformed(f"checkpoint request must be for 1 to {RANGE_BYTES_MAX} bytes")
        if any(piece.offset_bytes + piece.size_bytes > CHUNK_BYTES for piece in ranges.pieces):
            raise Malformed("requested piece extends into the next chunk")
    return ranges


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckpointRequest:
    """A request for checkpoint data."""

    passage: Annotated[TransferId, inline(Row(TransferId), 3)]
    token: Annotated[bytes, blob(TOKEN_BYTES, bytes_min=TOKEN_BYTES)] = field(repr=False)
    wanted: Annotated[RequestedRanges, inline(Form(_read_ranges, _RANGES.write), 3)]


CHECKPOINT_REQUEST = Row(CheckpointRequest, (1,))


def make_token(secret: bytes, passage: TransferId, destination_id: bytes) -> bytes:
    """Return a token valid for one destination and one transfer (HMAC-SHA-256, RFC 2104)."""
    signed_fields = (_TOKEN_LABEL, passage.job, passage.epoch, destination_id, passage.digest)
    return hmac.digest(secret, encode_document(signed_fields), hashlib.sha256)


def is_token(token: bytes, secret: bytes, passage: TransferId, destination_id: bytes) -> bool:
    """Verify a token in constant time."""
    return hmac.compare_digest(token, make_token(secret, passage, destination_id))

"""Encoding of membership records: certificate chains, admissions and operator records.

In a *sync*, one node asks another for the records that it lacks. The request names the records that
it has by their *fingerprints* (`marks`), which are short hashes. The response is a list of *parts*:
records, gossip *statements*, and a list of fingerprints that the responder *wants* in return.

Streams, gossip and disk use the same bytes. Unknown kinds are skipped. See
`docs/internals/protocol.md`.
"""

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.base.structs import dataclass
from cluster.identity.admission import SignedAdmission, decode_admission
from cluster.identity.merkle import DEPTH_MAX, HASH_BYTES
from cluster.identity.operator_records import SignedRecord, read_signed_record

_FORMAT = 1
FINGERPRINT_BYTES = 8
"""Fingerprint size. A collision only omits one record from a sync."""
CERTIFICATE_BYTES_MAX = 4096
"""Bounds parsing of untrusted input; six times the usual size."""
OFFER_MAX = 64
"""Records attached to one request."""
WANTED_MAX = 512
"""Records that one response may ask the caller for."""
_WANTED = "wanted"
_STATEMENT = "statement"
_PREFIXES = {kind: encode_document((_FORMAT, kind))[1:] for kind in (_WANTED, _STATEMENT, "next")}
"""How a part of each kind begins, after its array header."""
FINGERPRINTS_MAX = 6000
"""Fingerprints per request (48 kB). Records beyond this are resent and ignored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Chain:
    """A node's certificate and that of the invite or issuer which signed it, in DER."""

    node_der: bytes = field(repr=False)
    issuer_der: bytes = field(repr=False)

    @property
    def hash(self) -> bytes:
        """The hash advertised in the node's member record."""
        return hashlib.sha256(self.node_der + self.issuer_der).digest()[:KEY_ID_BYTES]


MembershipRecord: TypeAlias = Chain | SignedAdmission | SignedRecord


def encode_membership_record(record: MembershipRecord) -> bytes:
    """Encode a membership record canonically."""
    match record:
        case Chain(node_der=node_der, issuer_der=issuer_der):
            return encode_document((_FORMAT, "chain", node_der, issuer_der))
        case SignedAdmission():
            proof = (b"".join(record.proof),) if record.proof else ()
            return encode_document((_FORMAT, "admission", record.payload, record.signature, *proof))
        case SignedRecord(payload=payload, signature=signature):
            return encode_document((_FORMAT, "operator-record", payload, signature))


def decode_membership_record(data: bytes) -> MembershipRecord | None:
    """Decode a membership record, or raise `Malformed`. Returns None for an unknown kind."""
    match decode_document(data):
        case (1, "chain", bytes() as node_der, bytes() as issuer_der, *_):
            if max(len(node_der), len(issuer_der)) > CERTIFICATE_BYTES_MAX:
                raise Malformed("certificate is too large")
            return Chain(node_der=node_der, issuer_der=issuer_der)
        case (1, "admission", bytes() as payload, bytes() as signature, *rest):
            return SignedAdmission(
                record=decode_admission(payload), signature=signature, proof=_read_proof(rest)
            )
        case (1, "operator-record", bytes() as payload, bytes() as signature, *_):
            return read_signed_record(payload, signature)
        case (int() as format_version, str(), *_) if format_version >= _FORMAT:
            return None
        case _:
            raise Malformed("not a membership record")


def decode_membership_records(parts: Iterable[bytes]) -> tuple[MembershipRecord, ...]:
    """Decode records, skipping unknown and malformed ones."""
    records: list[MembershipRecord] = []
    for part in parts:
        if _is_of_kind(part, _STATEMENT):
            continue
        try:
            record = decode_membership_record(part)
        except Malformed:
            continue
        if record is not None:
            records.append(record)
    return tuple(records)


def wrap_statement(statement: bytes) -> bytes:
    """Wrap a gossip statement for a stream sync."""
    return encode_document((_FORMAT, _STATEMENT, statement))


def unwrap_statements(parts: Iterable[bytes]) -> tuple[bytes, ...]:
    """Extract the unverified gossip statements from a sync message."""
    statements: list[bytes] = []
    for part in parts:
        match decode_of_kind(part, _STATEMENT):
            case (1, str(), bytes() as statement, *_):
                statements.append(statement)
            case _:
                continue
    return tuple(statements)


def fingerprint_of(encoded: bytes) -> bytes:
    """Return a record's fingerprint."""
    return hashlib.blake2b(encoded, digest_size=FINGERPRINT_BYTES).digest()


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncRequest:
    """A membership sync request."""

    node_ids: tuple[NodeId, ...] = ()
    """Nodes whose records are requested; empty for all."""
    marks: tuple[bytes, ...] = field(repr=False, default=())
    """Fingerprints of the caller's records."""
    offered: tuple[bytes, ...] = field(repr=False, default=())
    """Encoded records pushed to the peer, including the caller's proof of membership."""
    digests: tuple[bytes, ...] = field(repr=False, default=())
    """Of the old blocks of the caller's operator log."""
    offset: int | None = None
    """Asks for the page that starts at this part of the response."""
    buckets: tuple[bytes, ...] = field(repr=False, default=())
    """Digests of the caller's node records, if their marks may not fit."""


def encode_request(request: SyncRequest) -> bytes:
    """Encode a sync request."""
    marks_count = FINGERPRINTS_MAX - len(request.digests) - len(request.buckets)
    fields: list[Value] = [
        _FORMAT,
        b"".join(request.node_ids),
        b"".join(request.marks[:marks_count]),
        request.offered[:OFFER_MAX],
    ]
    # An optional field is sent if it is set, or if a later one is.
    digests = b"".join(request.digests)
    if request.buckets:
        fields += [digests, request.offset, b"".join(request.buckets)]
    elif request.offset is not None:
        fields += [digests, request.offset]
    elif request.digests:
        fields.append(digests)
    return encode_document(fields)


def decode_request(body: bytes) -> SyncRequest:
    """Decode a sync request, or raise `Malformed`."""
    match decode_document(body):
        case (1, bytes() as ids, bytes() as marks, tuple() as offered, *rest):
            digests, offset, buckets = (*rest, None, None, None)[:3]
            records = tuple(record for record in offered if isinstance(record, bytes))
            return SyncRequest(
                node_ids=tuple(map(NodeId, _split(ids, KEY_ID_BYTES))),
                marks=_split(marks, FINGERPRINT_BYTES),
                offered=records[:OFFER_MAX],
                offset=max(0, offset) if isinstance(offset, int) else None,
                digests=_read_digests(digests),
                buckets=_read_digests(buckets),
            )
        case _:
            raise Malformed("not a membership sync request")


def _read_digests(value: Value) -> tuple[bytes, ...]:
    """Read an optional list of digests. An invalid one counts as empty."""
    if not isinstance(value, bytes) or len(value) % FINGERPRINT_BYTES:
        return ()
    return _split(value, FINGERPRINT_BYTES)


def encode_wanted(marks: Iterable[bytes]) -> bytes:
    """Encode a response part that asks the caller for records by fingerprint."""
    return encode_document((_FORMAT, _WANTED, b"".join(tuple(marks)[:WANTED_MAX])))


def read_wanted(parts: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the fingerprints that a response asks for."""
    marks: list[bytes] = []
    for part in parts:
        match decode_of_kind(part, _WANTED):
            case (1, str(), bytes() as requested, *_) if len(requested) % FINGERPRINT_BYTES == 0:
                marks.extend(_split(requested, FINGERPRINT_BYTES))
            case _:
                continue
    return tuple(dict.fromkeys(marks))[:WANTED_MAX]


def _is_of_kind(part: bytes, kind: str) -> bool:
    """Check a part's kind without decoding. Skips the array length, as fields may be appended."""
    return part.startswith(_PREFIXES[kind], 1)


def decode_of_kind(part: bytes, kind: str) -> Document:
    """Decode a part of this kind; empty if it is malformed or of another kind."""
    if not _is_of_kind(part, kind):
        return ()
    try:
        return decode_document(part)
    except Malformed:
        return ()


def _read_proof(fields: Sequence[Value]) -> tuple[bytes, ...]:
    match fields:
        case (bytes() as proof, *_) if len(proof) <= DEPTH_MAX * HASH_BYTES:
            return _split(proof, HASH_BYTES)
        case ():
            return ()
        case _:
            raise Malformed("admission has an invalid Merkle proof")


def _split(data: bytes, size: int) -> tuple[bytes, ...]:
    if len(data) % size:
        raise Malformed(f"list length {len(data)} is not a multiple of {size} bytes")
    return tuple(data[begin : begin + size] for begin in range(0, len(data), size))

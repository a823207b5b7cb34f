"""Encoding, signing and verification of gossip statements.

A *statement* is a message that one node signs, and that other nodes relay unchanged. It is a
header, a body and a signature. The signature also covers the cluster ID, which is not sent.

The fixed-size header lets stale statements be dropped before verification or decoding.
"""

import struct

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed, Misuse
from cluster.base.fields import DecodeError, read_array, read_bytes, read_text
from cluster.base.ids import ClusterId, NodeId, parse_node_name, parse_rack
from cluster.base.signatures import SIGNATURE_BYTES, Purpose, Signer, Verifier
from cluster.gossip.fields import Fields, read_address, read_body, read_node_id, read_version
from cluster.gossip.messages import (
    Claim,
    Evidence,
    MemberRecord,
    RackSummary,
    Statement,
    StatementKind,
    Version,
)

ADDRESSES_MAX = 8
_HEAD = struct.Struct(">B16sQQ")
"""Kind, signer, epoch, sequence."""
STATEMENT_OVERHEAD_BYTES = _HEAD.size + SIGNATURE_BYTES
STATEMENT_BYTES_MAX = 1100
"""Leaves room for a ping in the same datagram."""
_KINDS = {int(kind): kind for kind in StatementKind}


def sign_statement(
    kind: StatementKind, version: Version, body: Fields, *, cluster_id: ClusterId, signer: Signer
) -> Statement:
    """Sign a statement. Raises `Misuse` if it exceeds `STATEMENT_BYTES_MAX`."""
    node_id = NodeId.of_public_key(signer.public_key)
    encoded_body = encode_document(body)
    head = _HEAD.pack(kind, node_id, version.epoch, version.sequence)
    signed = head + encoded_body
    if len(signed) + SIGNATURE_BYTES > STATEMENT_BYTES_MAX:
        raise Misuse(f"a statement of {len(signed) + SIGNATURE_BYTES} bytes is too large")
    signature = signer.sign(Purpose.STATEMENT.wrap(cluster_id + signed))
    return Statement(
        kind=kind,
        signer=node_id,
        version=version,
        body=encoded_body,
        encoded=signed + signature,
    )


def read_statement(encoded: bytes) -> Statement | None:
    """Parse a statement's header without checking body or signature; None for an unknown kind.

    Raises:
        DecodeError: the length is invalid.
    """
    if not STATEMENT_OVERHEAD_BYTES < len(encoded) <= STATEMENT_BYTES_MAX:
        raise DecodeError(f"invalid statement length: {len(encoded)} bytes")
    kind, signer, epoch, sequence = _HEAD.unpack_from(encoded)
    known_kind = _KINDS.get(kind)
    if known_kind is None:
        return None
    return Statement(
        kind=known_kind,
        signer=NodeId(signer),
        version=Version(epoch=epoch, sequence=sequence),
        body=encoded[_HEAD.size : -SIGNATURE_BYTES],
        encoded=encoded,
    )


def verify_statement(
    statement: Statement, *, cluster_id: ClusterId, public_key: bytes, verifier: Verifier
) -> bool:
    """Whether the statement's signature is valid for this cluster."""
    signed = statement.encoded[:-SIGNATURE_BYTES]
    return verifier.verify(
        public_key=public_key,
        signature=statement.encoded[-SIGNATURE_BYTES:],
        message=Purpose.STATEMENT.wrap(cluster_id + signed),
    )


def member_body(record: MemberRecord) -> Fields:
    """Return the fields of a MEMBER body."""
    return (record.name, record.rack, record.addresses, record.chain_hash)


def read_member(body: bytes) -> MemberRecord:
    """Decode a MEMBER body, or raise `DecodeError`."""
    name, rack, addresses, chain_hash = read_body(body, 4)
    try:
        return MemberRecord(
            name=parse_node_name(read_text(name)),
            rack=parse_rack(read_text(rack)),
            addresses=tuple(read_address(item) for item in read_array(addresses, ADDRESSES_MAX)),
            chain_hash=read_bytes(chain_hash),
        )
    except Malformed as error:
        raise DecodeError(str(error)) from None


def claim_body(claim: Claim) -> Fields:
    """Return the fields of a SUSPECT or FAILED body."""
    version = claim.subject_version
    return (claim.subject, version.epoch, version.sequence, int(claim.evidence))


def read_claim(body: bytes) -> Claim:
    """Decode a SUSPECT or FAILED body, or raise `DecodeError`."""
    subject, epoch, sequence, evidence = read_body(body, 4)
    return Claim(
        subject=read_node_id(subject),
        subject_version=read_version(epoch, sequence),
        # Treat evidence types from newer versions as a timeout.
        evidence=Evidence.REFUSED if evidence == Evidence.REFUSED else Evidence.SILENCE,
    )


def summary_body(summary: RackSummary) -> Fields:
    """Return the fields of a SUMMARY body."""
    return (summary.rack, summary.payload)


def read_summary(body: bytes) -> RackSummary:
    """Decode a SUMMARY body, or raise `DecodeError`."""
    rack, payload = read_body(body, 2)
    try:
        return RackSummary(rack=parse_rack(read_text(rack)), payload=read_bytes(payload))
    except Malformed as error:
        raise DecodeError(str(error)) from None


def read_state(body: bytes) -> bytes:
    """Decode a STATE body, or raise `DecodeError`."""
    return read_bytes(read_body(body, 1)[0])

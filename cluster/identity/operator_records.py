"""Operator record types and their permanent encoding.

An *operator record* is one signed command of a cluster's operator. Together they form the *operator
log*, which every node stores. A record's *statement* is the command itself.

The CLI signs records; agents store and relay them, including unknown kinds. Each record contains
its predecessor's hash, starting from the cluster-specific `log_root`. Temporary limits are the
exception (`limit_records`).
"""

import dataclasses
import hashlib
from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import ClusterId, NodeId, NodeName, OperatorId, parse_node_name
from cluster.base.signatures import SIGNATURE_BYTES, Purpose, Signer, Verifier
from cluster.base.structs import dataclass
from cluster.identity.admission import decode_serial, encode_serial
from cluster.identity.refusals import ValidationFailure, ValidationRule

_FORMAT = 1
_DOCUMENT = "operator-record"
HASH_BYTES = 32
KIND_CHARACTERS_MAX = 32
BODY_BYTES_MAX = 16 * 1024
NOTE_CHARACTERS_MAX = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorAdded:
    """Registers a CA-signed operator certificate."""

    certificate_der: bytes = field(repr=False)
    is_restricted: bool = False
    """Selects a record kind that agents before 0.3.0 relay without reading the certificate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeApproved:
    """Approves a join that requires approval or exceeds its invite's use limit."""

    node_id: NodeId
    invite_serial: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRemoved:
    """Removes a node, which may rejoin with a new certificate."""

    node_id: NodeId
    serial: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRevoked:
    """Permanently revokes a node's key."""

    node_id: NodeId
    note: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateRevoked:
    """Revokes a node, invite, issuer or operator certificate."""

    serial: int
    note: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class NameForgotten:
    """Releases a name from its old key, for example after reimaging."""

    name: NodeName
    node_id: NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class OpaqueCommand:
    """An opaque record for another subsystem (budgets, drains) or a newer version."""

    kind: str
    body: bytes = field(repr=False)


OperatorStatement: TypeAlias = (
    OperatorAdded
    | NodeApproved
    | NodeRemoved
    | NodeRevoked
    | CertificateRevoked
    | NameForgotten
    | OpaqueCommand
)


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorRecord:
    """An operator command and its position in the log."""

    cluster_id: ClusterId
    sequence: int
    """The predecessor's sequence plus one, starting at 1; 0 for a detached record."""
    previous: bytes = field(repr=False)
    """The predecessor's hash."""
    statement: OperatorStatement
    signed_by: OperatorId
    written_unix_seconds: int


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SignedRecord:
    """An operator record with its signed bytes and signature."""

    record: OperatorRecord
    payload: bytes = field(repr=False)
    signature: bytes = field(repr=False)
    hash: bytes = field(init=False, repr=False, compare=False)
    """The SHA-256 of the payload, excluding the signature."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "hash", hashlib.sha256(self.payload).digest())

    @property
    def is_detached(self) -> bool:
        """Whether the record is outside the hash chain."""
        return self.record.sequence == 0


def log_root(cluster_id: ClusterId) -> bytes:
    """Return the predecessor hash of a cluster's first record."""
    return hashlib.sha256(b"esnode operator-log 1\x00" + cluster_id).digest()


def sign_record(record: OperatorRecord, signer: Signer) -> SignedRecord:
    """Sign a record with an operator or CA key."""
    payload = encode_record(record)
    signature = signer.sign(Purpose.OPERATOR_RECORD.wrap(payload))
    return SignedRecord(record=record, payload=payload, signature=signature)


def read_signed_record(payload: bytes, signature: bytes) -> SignedRecord:
    """Parse a record without verifying its signature, or raise `Malformed`."""
    if len(signature) != SIGNATURE_BYTES:
        raise Malformed(f"signature has {len(signature)} bytes, expected {SIGNATURE_BYTES}")
    return SignedRecord(record=decode_record(payload), payload=payload, signature=signature)


def check_record(
    signed: SignedRecord, *, cluster_id: ClusterId, public_key: bytes, verifier: Verifier
) -> ValidationFailure | None:
    """Verify a record's cluster and signature; return None if valid."""
    record = signed.record
    if record.cluster_id != cluster_id:
        line = f"the operator record is for a different cluster ({record.cluster_id.short})"
        return ValidationFailure(rule=ValidationRule.FOREIGN_CLUSTER, line=line)
    if OperatorId.of_public_key(public_key) != record.signed_by:
        line = f"operator record {record.sequence} names an operator other than its signer"
        return ValidationFailure(rule=ValidationRule.UNKNOWN_OPERATOR, line=line)
    message = Purpose.OPERATOR_RECORD.wrap(signed.payload)
    if verifier.verify(public_key=public_key, signature=signed.signature, message=message):
        return None
    line = f"operator record {record.sequence} is not signed by {record.signed_by.short}"
    return ValidationFailure(rule=ValidationRule.SIGNATURE, line=line)


def encode_record(record: OperatorRecord) -> bytes:
    """Encode an operator record canonically."""
    kind, body = _encode_statement(record.statement)
    return encode_document(
        (
            _FORMAT,
            _DOCUMENT,
            record.cluster_id,
            record.sequence,
            record.previous,
            kind,
            body,
            record.signed_by,
            record.written_unix_seconds,
        )
    )


def decode_record(payload: bytes) -> OperatorRecord:
    """Decode an operator record, or raise `Malformed`."""
    match decode_document(payload):
        case (
            1,
            "operator-record",
            bytes() as cluster_id,
            int() as sequence,
            bytes() as previous,
            str() as kind,
            bytes() as body,
            bytes() as signed_by,
            int() as written,
        ) if written >= 0 and sequence >= 0 and len(previous) == (HASH_BYTES if sequence else 0):
            return OperatorRecord(
                cluster_id=ClusterId.from_wire(cluster_id),
                sequence=sequence,
                previous=previous,
                statement=_decode_statement(kind, body),
                signed_by=OperatorId.from_wire(signed_by),
                written_unix_seconds=written,
            )
        case _:
            raise Malformed("not an operator record of a format that this version reads")


def _encode_statement(statement: OperatorStatement) -> tuple[str, bytes]:
    match statement:
        case OperatorAdded(certificate_der=der, is_restricted=is_restricted):
            kind = "operator-restricted" if is_restricted else "operator-added"
            return kind, encode_document((der,))
        case NodeApproved(node_id=node_id, invite_serial=serial):
            return "node-approved", encode_document((node_id, encode_serial(serial)))
        case NodeRemoved(node_id=node_id, serial=serial):
            return "node-removed", encode_document((node_id, encode_serial(serial)))
        case NodeRevoked(node_id=node_id, note=note):
            return "node-revoked", encode_document((node_id, note))
        case CertificateRevoked(serial=serial, note=note):
            return "certificate-revoked", encode_document((encode_serial(serial), note))
        case NameForgotten(name=name, node_id=node_id):
            return "name-forgotten", encode_document((name, node_id))
        case OpaqueCommand(kind=kind, body=body):
            return kind, body


def _decode_statement(kind: str, body: bytes) -> OperatorStatement:
    if not 1 <= len(kind) <= KIND_CHARACTERS_MAX or len(body) > BODY_BYTES_MAX:
        raise Malformed("operator record has an invalid kind or size")
    if kind not in _DECODED_KINDS:
        return OpaqueCommand(kind=kind, body=body)
    match kind, decode_document(body):
        case (("operator-added" | "operator-restricted"), (bytes() as der,)):
            return OperatorAdded(certificate_der=der, is_restricted=kind != "operator-added")
        case "node-approved", (bytes() as node_id, bytes() as serial):
            return NodeApproved(
                node_id=NodeId.from_wire(node_id), invite_serial=decode_serial(serial)
            )
        case "node-removed", (bytes() as node_id, bytes() as serial):
            return NodeRemoved(node_id=NodeId.from_wire(node_id), serial=decode_serial(serial))
        case "node-revoked", (bytes() as node_id, str() as note):
            return NodeRevoked(node_id=NodeId.from_wire(node_id), note=_read_note(note))
        case "certificate-revoked", (bytes() as serial, str() as note):
            return CertificateRevoked(serial=decode_serial(serial), note=_read_note(note))
        case "name-forgotten", (str() as name, bytes() as node_id):
            return NameForgotten(name=parse_node_name(name), node_id=NodeId.from_wire(node_id))
        case _:
            raise Malformed(f"operator record of kind {kind} has an invalid body")


_DECODED_KINDS = frozenset(
    {
        "operator-added",
        "operator-restricted",
        "node-approved",
        "node-removed",
        "node-revoked",
        "certificate-revoked",
        "name-forgotten",
    }
)


def _read_note(note: Value) -> str:
    if not isinstance(note, str) or len(note) > NOTE_CHARACTERS_MAX or not note.isprintable():
        raise Malformed(f"a note must be one line of at most {NOTE_CHARACTERS_MAX} characters")
    return note

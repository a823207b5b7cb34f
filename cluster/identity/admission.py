"""Signed records of node admissions.

An operator creates an *invite*: a certificate with which a new node can issue its own node
certificate. The node is a member only once an existing member has *admitted* it.

Certificates alone cannot enforce an invite's `--ttl` and `--uses`, so the admitting member checks
them and signs a record. `Admissions` merges records and `admission_rules` evaluates them,
independently of arrival order.
"""

from collections.abc import Iterable, Sequence
from dataclasses import field
from functools import lru_cache
from typing import TypeAlias

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import (
    ClusterId,
    NodeId,
    NodeName,
    RackId,
    Role,
    parse_node_name,
    parse_rack,
    parse_roles,
)
from cluster.base.signatures import SIGNATURE_BYTES, Purpose, Signer, Verifier
from cluster.base.structs import dataclass
from cluster.identity import merkle
from cluster.identity.refusals import ValidationFailure, ValidationRule

_FORMAT = 1
_KIND = "admission"
_CACHE_SIZE = 4096
"""Cache size. Records are encoded repeatedly, at 30 microseconds each."""
SERIAL_BYTES_MAX = 20
"""Source: RFC 5280, section 4.1.2.2."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionRecord:
    """Records which member admitted a node, when, and with which invite."""

    cluster_id: ClusterId
    invite_serial: int
    node_id: NodeId
    name: NodeName
    rack: RackId
    roles: tuple[Role, ...]
    """Upper bound on the roles that a renewal may grant."""
    uses: int
    """The invite's use count including this node, as known to the admitting member."""
    admitted_by: NodeId
    admitted_unix_seconds: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedAdmission:
    """A record and the admitting member's signature."""

    record: AdmissionRecord
    signature: bytes = field(repr=False)
    proof: tuple[bytes, ...] = field(repr=False, default=())
    """Merkle inclusion proof, if the record was signed in a batch."""

    @property
    def payload(self) -> bytes:
        """The canonical encoding of the record."""
        return encode_admission(self.record)

    @property
    def message(self) -> bytes:
        """The bytes covered by the signature."""
        if self.proof:
            return Purpose.ADMISSIONS.wrap(merkle.root_from_proof(self.payload, self.proof))
        return Purpose.ADMISSION.wrap(self.payload)


@lru_cache(maxsize=_CACHE_SIZE)
def encode_admission(record: AdmissionRecord) -> bytes:
    """Encode an admission record canonically."""
    return encode_document(
        (
            _FORMAT,
            _KIND,
            record.cluster_id,
            encode_serial(record.invite_serial),
            record.node_id,
            record.name,
            record.rack,
            ",".join(record.roles),
            record.uses,
            record.admitted_by,
            record.admitted_unix_seconds,
        )
    )


def decode_admission(payload: bytes) -> AdmissionRecord:
    """Decode an admission record, or raise `Malformed`."""
    match decode_document(payload):
        case (
            1,
            "admission",
            bytes() as cluster_id,
            bytes() as serial,
            bytes() as node_id,
            str() as name,
            str() as rack,
            str() as roles,
            int() as uses,
            bytes() as admitted_by,
            int() as admitted,
        ) if uses > 0 and admitted >= 0:
            record = AdmissionRecord(
                cluster_id=ClusterId.from_wire(cluster_id),
                invite_serial=decode_serial(serial),
                node_id=NodeId.from_wire(node_id),
                name=parse_node_name(name),
                rack=parse_rack(rack),
                roles=parse_roles(roles),
                uses=uses,
                admitted_by=NodeId.from_wire(admitted_by),
                admitted_unix_seconds=admitted,
            )
        case _:
            raise Malformed("not an admission")
    if encode_admission(record) != payload:
        raise Malformed("admission encoding is not canonical")
    return record


def sign_admissions(
    records: Sequence[AdmissionRecord], signer: Signer
) -> tuple[SignedAdmission, ...]:
    """Sign a batch of admissions with one signature over their Merkle root."""
    if len(records) < 2:
        return tuple(sign_admission(admission, signer) for admission in records)
    root, proofs = merkle.build_tree([encode_admission(admission) for admission in records])
    signature = signer.sign(Purpose.ADMISSIONS.wrap(root))
    return tuple(
        SignedAdmission(record=record, signature=signature, proof=proof)
        for record, proof in zip(records, proofs, strict=True)
    )


def sign_admission(record: AdmissionRecord, signer: Signer) -> SignedAdmission:
    """Sign a single admission."""
    message = Purpose.ADMISSION.wrap(encode_admission(record))
    return SignedAdmission(record=record, signature=signer.sign(message))


def check_admission(
    admission: SignedAdmission, *, cluster_id: ClusterId, public_key: bytes, verifier: Verifier
) -> ValidationFailure | None:
    """Verify an admission's cluster and signature; return None if valid."""
    record = admission.record
    if record.cluster_id != cluster_id:
        line = (
            f"the admission of {record.name} is for a different cluster ({record.cluster_id.short})"
        )
        return ValidationFailure(rule=ValidationRule.FOREIGN_CLUSTER, line=line)
    if NodeId.of_public_key(public_key) != record.admitted_by:
        line = f"the admission of {record.name} names an admitting member other than its signer"
        return ValidationFailure(rule=ValidationRule.OTHER_SUBJECT, line=line)
    if len(admission.signature) == SIGNATURE_BYTES and verifier.verify(
        public_key=public_key, signature=admission.signature, message=admission.message
    ):
        return None
    line = f"the admission of {record.name} is not signed by {record.admitted_by.short}"
    return ValidationFailure(rule=ValidationRule.SIGNATURE, line=line)


Rank: TypeAlias = tuple[int, NodeId, NodeId, bytes, bytes, tuple[bytes, ...]]


@lru_cache(maxsize=_CACHE_SIZE)
def rank(admission: SignedAdmission) -> Rank:
    """Return a deterministic sort key: admission time, then IDs."""
    record = admission.record
    return (
        record.admitted_unix_seconds,
        record.node_id,
        record.admitted_by,
        admission.payload,
        admission.signature,
        admission.proof,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Admissions:
    """The earliest known admission per admitting member, node and invite.

    Merging is commutative, associative and idempotent. A member cannot displace another member's
    record by backdating its own.
    """

    records: tuple[SignedAdmission, ...] = ()
    """In the order of `rank`."""

    def merge(self, others: Iterable[SignedAdmission]) -> Admissions:
        """Merge admissions whose signatures have been verified."""
        earliest: dict[tuple[int, NodeId, NodeId], SignedAdmission] = {}
        for admission in sorted((*self.records, *others), key=rank):
            record = admission.record
            key = (record.invite_serial, record.node_id, record.admitted_by)
            earliest.setdefault(key, admission)
        return Admissions(records=tuple(earliest.values()))


def encode_serial(serial: int) -> bytes:
    """Encode a certificate serial number, which is too large for a msgpack integer."""
    return serial.to_bytes((serial.bit_length() + 7) // 8 or 1, "big")


def decode_serial(data: bytes) -> int:
    """Decode a minimally encoded serial number, or raise `Malformed`."""
    if not 1 <= len(data) <= SERIAL_BYTES_MAX or data[0] == 0:
        raise Malformed("not a serial number")
    return int.from_bytes(data, "big")

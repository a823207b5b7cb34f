"""Signed ownership tokens, stored in both nodes' journals as evidence of a migration.

A migration moves a job from its *source* node to a *destination*. Only the job's *owner* may run
it, and the token is the source's statement that the destination is now the owner. A job's *epoch*
counts its changes of owner, so a newer token supersedes an older one.

A token does not prove that its signer owned the job; `docs/internals/protocol.md` has the threat
model.
"""

import hashlib
from dataclasses import field

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.base.rows import checked
from cluster.base.signatures import SIGNATURE_BYTES, Purpose, Signer, Verifier
from cluster.base.structs import dataclass

JOB_CHARACTERS_MAX = 64
DECISION_CHARACTERS_MAX = 64
DIGEST_BYTES = 32
EPOCH_MAX = 2**40
_FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnershipToken:
    """Transfers ownership of a job from its source node to its destination."""

    job: str
    epoch: int
    """The job's epoch at the destination: the source's plus one."""
    source: NodeId
    destination: NodeId
    decision: str
    """The decision ID, recorded in both nodes' audit logs."""
    work_digest: bytes = field(repr=False)
    """SHA-256 of the encoded job specification."""
    data_digest: bytes = field(default=b"", repr=False)
    """Digest of the checkpoint to resume from; empty for none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedOwnershipToken:
    """An ownership token with its signed bytes and the source's signature."""

    token: OwnershipToken
    payload: bytes = field(repr=False)
    signature: bytes = field(repr=False)

    @property
    def encoded(self) -> bytes:
        """The encoding for storage and transmission."""
        return encode_document((self.payload, self.signature))

    def is_signed_by(self, public_key: bytes, verifier: Verifier) -> bool:
        """Whether this key belongs to the source and signed the token."""
        message = Purpose.RUN_RIGHT.wrap(self.payload)
        return NodeId.of_public_key(public_key) == self.token.source and verifier.verify(
            public_key=public_key, signature=self.signature, message=message
        )


def sign_ownership_token(token: OwnershipToken, signer: Signer) -> SignedOwnershipToken:
    """Sign a token with the source's key."""
    payload = encode_document(
        (
            _FORMAT,
            token.job,
            token.epoch,
            token.source,
            token.destination,
            token.decision,
            token.work_digest,
            token.data_digest,
        )
    )
    signature = signer.sign(Purpose.RUN_RIGHT.wrap(payload))
    return SignedOwnershipToken(token=token, payload=payload, signature=signature)


def read_ownership_token(data: bytes) -> SignedOwnershipToken:
    """Parse a token without verifying its signature, or raise `Malformed`."""
    match decode_document(data):
        case (bytes() as payload, bytes() as signature) if len(signature) == SIGNATURE_BYTES:
            return SignedOwnershipToken(token=_read(payload), payload=payload, signature=signature)
    raise Malformed("not a signed ownership token")


def digest_of(work: bytes) -> bytes:
    """Return the SHA-256 of an encoded job specification."""
    return hashlib.sha256(work).digest()


def _read(payload: bytes) -> OwnershipToken:
    match decode_document(payload):
        case (
            1,
            str() as job,
            int() as epoch,
            bytes() as source,
            bytes() as destination,
            str() as decision,
            bytes() as work_digest,
            bytes() as data_digest,
        ):
            return OwnershipToken(
                job=read_job(job),
                epoch=read_epoch(epoch),
                source=_read_node(source),
                destination=_read_node(destination),
                decision=read_decision(decision),
                work_digest=_read_digest(work_digest),
                data_digest=data_digest and _read_digest(data_digest),
            )
        case _:
            raise Malformed("unsupported ownership token format")


def read_job(text: str) -> str:
    """Validate a job ID, or raise `Malformed`."""
    if not 0 < len(text) <= JOB_CHARACTERS_MAX or not text.isalnum() or not text.isascii():
        raise Malformed("invalid job id")
    return text


def read_epoch(number: int) -> int:
    """Validate a job epoch, or raise `Malformed`."""
    if isinstance(number, bool) or not 1 <= number <= EPOCH_MAX:
        raise Malformed("invalid job epoch")
    return number


JOB_ID = checked(str, read_job)
EPOCH = checked(int, read_epoch)


def read_decision(text: str) -> str:
    """Validate a decision ID, or raise `Malformed`."""
    if len(text) > DECISION_CHARACTERS_MAX or not text.isprintable():
        raise Malformed("invalid decision id")
    return text


def _read_node(data: bytes) -> NodeId:
    if len(data) != KEY_ID_BYTES:
        raise Malformed("invalid node id")
    return NodeId(data)


def _read_digest(data: bytes) -> bytes:
    if len(data) != DIGEST_BYTES:
        raise Malformed("not a digest")
    return data

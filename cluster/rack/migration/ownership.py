"""The signed word by which one node gives another the right to run a job.

Its own file because it is evidence: it is kept in both journals, and shown to whoever asks why a
node runs a job. It says which job, as which epoch, from whom to whom, and what exactly is to be
run. That its speaker had the right to give is not in it: see `docs/protocol.md` on what a hostile
member can do. It must not know how a job is run.
"""

import hashlib
from dataclasses import field

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.base.signatures import SIGNATURE_BYTES, Purpose, Signer, Verifier
from cluster.base.structs import dataclass

JOB_CHARACTERS_MAX = 64
DECISION_CHARACTERS_MAX = 64
DIGEST_BYTES = 32
EPOCH_MAX = 2**40
_FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Right:
    """What is given."""

    job: str
    epoch: int
    """The one that the taker gets: one more than the giver's."""
    giver: NodeId
    taker: NodeId
    decision: str
    """Which decision led to it; found again in the audits of both."""
    work_digest: bytes = field(repr=False)
    """SHA-256 of the work as it was sent."""
    data_digest: bytes = field(default=b"", repr=False)
    """Of the checkpoint from which it is to go on; empty for none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedRight:
    """A right, the bytes that were signed, and the giver's signature."""

    right: Right
    payload: bytes = field(repr=False)
    signature: bytes = field(repr=False)

    @property
    def encoded(self) -> bytes:
        """For the disk, and for whoever asks again."""
        return encode_document((self.payload, self.signature))

    def is_of(self, public_key: bytes, verifier: Verifier) -> bool:
        """Whether the holder of this key gave it."""
        message = Purpose.RUN_RIGHT.wrap(self.payload)
        return NodeId.of_public_key(public_key) == self.right.giver and verifier.verify(
            public_key=public_key, signature=self.signature, message=message
        )


def sign_right(right: Right, signer: Signer) -> SignedRight:
    """Give it; the signer is the giver's."""
    payload = encode_document(
        (
            _FORMAT,
            right.job,
            right.epoch,
            right.giver,
            right.taker,
            right.decision,
            right.work_digest,
            right.data_digest,
        )
    )
    signature = signer.sign(Purpose.RUN_RIGHT.wrap(payload))
    return SignedRight(right=right, payload=payload, signature=signature)


def read_right(data: bytes) -> SignedRight:
    """A right from its bytes; whose it is has still to be judged.

    Raises:
        Malformed: it is none.
    """
    match decode_document(data):
        case (bytes() as payload, bytes() as signature) if len(signature) == SIGNATURE_BYTES:
            return SignedRight(right=_read(payload), payload=payload, signature=signature)
    raise Malformed("not a signed run right")


def digest_of(work: bytes) -> bytes:
    """Tells one work from another."""
    return hashlib.sha256(work).digest()


def _read(payload: bytes) -> Right:
    match decode_document(payload):
        case (
            1,
            str() as job,
            int() as epoch,
            bytes() as giver,
            bytes() as taker,
            str() as decision,
            bytes() as work_digest,
            bytes() as data_digest,
        ):
            return Right(
                job=read_job(job),
                epoch=read_epoch(epoch),
                giver=_read_node(giver),
                taker=_read_node(taker),
                decision=read_decision(decision),
                work_digest=_read_digest(work_digest),
                data_digest=data_digest and _read_digest(data_digest),
            )
        case _:
            pass
    raise Malformed("not a run right that this version knows")


def read_job(text: str) -> str:
    """The id of a job.

    Raises:
        Malformed: it is none.
    """
    if not 0 < len(text) <= JOB_CHARACTERS_MAX or not text.isalnum() or not text.isascii():
        raise Malformed("not the id of a job")
    return text


def read_epoch(number: int) -> int:
    """A job's epoch.

    Raises:
        Malformed: it is none.
    """
    if isinstance(number, bool) or not 1 <= number <= EPOCH_MAX:
        raise Malformed("a job's epoch that cannot be")
    return number


def read_decision(text: str) -> str:
    """The name of a decision.

    Raises:
        Malformed: it is too long, or would break a line.
    """
    if len(text) > DECISION_CHARACTERS_MAX or not text.isprintable():
        raise Malformed("not the name of a decision")
    return text


def _read_node(data: bytes) -> NodeId:
    if len(data) != KEY_ID_BYTES:
        raise Malformed("not the id of a node")
    return NodeId(data)


def _read_digest(data: bytes) -> bytes:
    if len(data) != DIGEST_BYTES:
        raise Malformed("not a digest")
    return data

"""What the giver and the taker of a job say to each other, to bytes and back.

Its own file because these bytes are the protocol (docs/protocol.md). The giver asks, the taker
answers; both may come more than once, late, or in another order. They travel over mutual TLS, so
who speaks is known; only the right itself is signed, since it is kept. It must not know what a
message leads to.
"""

from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import (
    read_number,
)
from cluster.base.structs import base_dataclass, dataclass
from cluster.rack.migration.ownership import (
    DIGEST_BYTES,
    SignedRight,
    read_decision,
    read_epoch,
    read_job,
    read_right,
)

WORK_BYTES_MAX = 48 * 1024
"""Of what is to be run, as bytes; within one document together with its right."""
DATA_BYTES_MAX = 2**60
REASON_CHARACTERS_MAX = 300
TOKEN_BYTES_MAX = 64
_FORMAT = 1


@base_dataclass(frozen=True, slots=True, kw_only=True)
class About:
    """Part of all messages: the job, and its epoch at the giver before anything is given."""

    job: str
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserve(About):
    """Keep a place for it; said again to keep it longer."""

    decision: str
    work: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancel(About):
    """The place is not needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage(About):
    """Fetch the checkpoint, and say how far that is; said again until it is there."""

    digest: bytes = field(repr=False)
    manifest_bytes: int
    data_bytes: int
    entries_count: int
    token: bytes = field(repr=False)
    """Opens it at the giver."""
    is_shared: bool = False
    """The taker sees the same files, and only has to make sure of that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit(About):
    """The right is the taker's; said until it is taken or declined for good."""

    right: SignedRight
    work: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settle(About):
    """The giver has the taker's word on its disk: the taker may forget the matter one day."""


Question: TypeAlias = Reserve | Cancel | Stage | Commit | Settle


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserved(About):
    """There is a place, kept for so long."""

    ttl_seconds: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused(About):
    """No; nothing has changed at the taker."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Staging(About):
    """So many bytes of the checkpoint are there, and right."""

    verified_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Staged(About):
    """All of it is on the taker's disk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepted(About):
    """The right is on the taker's disk: the taker runs the job, and nobody else."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Declined(About):
    """The taker's disk has its promise never to run the job by this right."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Superseded(About):
    """A right of a later epoch is known: the giver has none any more."""

    later_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Done(About):
    """What was asked is so."""


Reply: TypeAlias = Reserved | Refused | Staging | Staged | Accepted | Declined | Superseded | Done
Message: TypeAlias = Question | Reply
_TAGS: dict[type[Message], int] = {
    Reserve: 1,
    Cancel: 2,
    Stage: 3,
    Commit: 4,
    Settle: 5,
    Reserved: 11,
    Refused: 12,
    Staging: 13,
    Staged: 14,
    Accepted: 15,
    Declined: 16,
    Superseded: 17,
    Done: 18,
}


def encode_message(message: Message) -> bytes:
    """Its bytes; what does not fit is a bug of the speaker."""
    head: Document = (_FORMAT, _TAGS[type(message)], message.job, message.epoch)
    return encode_document((*head, *_fields(message)))


def _fields(message: Message) -> Document:
    match message:
        case Reserve():
            return (message.decision, message.work)
        case Stage():
            sizes = (message.manifest_bytes, message.data_bytes, message.entries_count)
            return (message.digest, *sizes, message.token, message.is_shared)
        case Commit():
            return (message.right.encoded, message.work)
        case Reserved():
            return (message.ttl_seconds,)
        case Refused() | Declined():
            return (printable(message.reason[:REASON_CHARACTERS_MAX]),)
        case Staging():
            return (message.verified_bytes,)
        case Superseded():
            return (message.later_epoch,)
        case Cancel() | Settle() | Staged() | Accepted() | Done():
            return ()


def decode_message(data: bytes) -> Message:
    """A message from its bytes. Fields after those that this version knows are passed over.

    Raises:
        Malformed: it is none.
    """
    match decode_document(data):
        case (1, int() as tag, str() as job, int() as epoch, *fields):
            return _read(tag, read_job(job), read_epoch(epoch), fields)
        case _:
            pass
    raise Malformed("not a message about a job that this version knows")


def _read(tag: int, job: str, epoch: int, fields: list[Value]) -> Message:
    match tag, fields:
        case 1, [str() as decision, bytes() as work, *_]:
            return Reserve(
                job=job, epoch=epoch, decision=read_decision(decision), work=_read_work(work)
            )
        case 2, _:
            return Cancel(job=job, epoch=epoch)
        case 3, [bytes() as digest, *_] if len(digest) == DIGEST_BYTES:
            return _read_stage(job, epoch, digest, fields)
        case 4, [bytes() as right, bytes() as work, *_]:
            return Commit(job=job, epoch=epoch, right=read_right(right), work=_read_work(work))
        case 5, _:
            return Settle(job=job, epoch=epoch)
        case 11, [int() as ttl_seconds, *_]:
            return Reserved(
                job=job, epoch=epoch, ttl_seconds=read_number(ttl_seconds, DATA_BYTES_MAX)
            )
        case 12, [str() as reason, *_]:
            return Refused(job=job, epoch=epoch, reason=_read_reason(reason))
        case 13, [int() as verified_bytes, *_]:
            return Staging(
                job=job, epoch=epoch, verified_bytes=read_number(verified_bytes, DATA_BYTES_MAX)
            )
        case 14, _:
            return Staged(job=job, epoch=epoch)
        case 15, _:
            return Accepted(job=job, epoch=epoch)
        case 16, [str() as reason, *_]:
            return Declined(job=job, epoch=epoch, reason=_read_reason(reason))
        case 17, [int() as later_epoch, *_]:
            return Superseded(job=job, epoch=epoch, later_epoch=read_epoch(later_epoch))
        case 18, _:
            return Done(job=job, epoch=epoch)
        case _:
            pass
    raise Malformed(f"a message about a job of kind {tag}, which this version does not know")


def _read_stage(job: str, epoch: int, digest: bytes, fields: list[Value]) -> Stage:
    match fields[1:]:
        case [
            int() as manifest_bytes,
            int() as data_bytes,
            int() as entries_count,
            bytes() as token,
            bool() as is_shared,
            *_,
        ] if len(token) <= TOKEN_BYTES_MAX:
            return Stage(
                job=job,
                epoch=epoch,
                digest=digest,
                manifest_bytes=read_number(manifest_bytes, DATA_BYTES_MAX),
                data_bytes=read_number(data_bytes, DATA_BYTES_MAX),
                entries_count=read_number(entries_count, DATA_BYTES_MAX),
                token=token,
                is_shared=is_shared,
            )
        case _:
            raise Malformed("not a checkpoint that can be fetched")


def _read_work(data: bytes) -> bytes:
    if len(data) > WORK_BYTES_MAX:
        raise Malformed(f"work of {len(data)} bytes; at most {WORK_BYTES_MAX} are taken")
    return data


def _read_reason(text: str) -> str:
    if len(text) > REASON_CHARACTERS_MAX:
        raise Malformed("a reason that is too long")
    return printable(text)


def printable(text: str) -> str:
    """Fit to stand in a line, and to be encoded."""
    return "".join(one if one.isprintable() else "?" for one in text)

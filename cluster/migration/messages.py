"""Migration protocol messages and their encoding; see `docs/protocol.md`.

A migration moves a job from its *source* node to a *destination*, in the order `Reserve`, `Stage`,
`Commit`, `Settle`. Only the job's *owner* may run it. `Commit` passes ownership on with a signed
*ownership token*, which raises the job's *epoch*, a counter of its changes of owner.

The source sends requests and the destination replies; both may be duplicated, delayed or reordered.
Mutual TLS authenticates them. Only the ownership token is signed, because it is stored.
"""

from dataclasses import field
from typing import TypeAlias

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_number
from cluster.base.structs import base_dataclass, dataclass
from cluster.migration.ownership import (
    DIGEST_BYTES,
    SignedOwnershipToken,
    read_decision,
    read_epoch,
    read_job,
    read_ownership_token,
)

WORK_BYTES_MAX = 48 * 1024
"""Largest encoded job specification; fits in one document with the ownership token."""
DATA_BYTES_MAX = 2**60
REASON_CHARACTERS_MAX = 300
TOKEN_BYTES_MAX = 64
_FORMAT = 1


@base_dataclass(frozen=True, slots=True, kw_only=True)
class About:
    """Fields common to all messages: the job and its epoch at the source before migration."""

    job: str
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserve(About):
    """Create or renew a resource reservation."""

    decision: str
    """The ID of the decision to migrate, for both nodes' audit logs."""
    work: bytes = field(repr=False)
    """The encoded job specification."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancel(About):
    """Release the reservation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage(About):
    """Fetch the checkpoint and report progress; repeated until complete."""

    digest: bytes = field(repr=False)
    manifest_bytes: int
    data_bytes: int
    entries_count: int
    token: bytes = field(repr=False)
    """Authorizes the download from the source."""
    is_shared: bool = False
    """No longer set. It keeps its position in the message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit(About):
    """Transfer ownership; repeated until durably accepted or declined."""

    signed_token: SignedOwnershipToken
    work: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settle(About):
    """The source persisted the outcome, so the destination may eventually discard its record."""


Question: TypeAlias = Reserve | Cancel | Stage | Commit | Settle


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserved(About):
    """Resources are reserved for `ttl_seconds`."""

    ttl_seconds: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused(About):
    """The request was rejected without changing the destination's state."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Staging(About):
    """The checkpoint transfer is in progress."""

    verified_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Staged(About):
    """The whole checkpoint is on the destination's disk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepted(About):
    """The destination persisted the token and is the job's sole owner."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Declined(About):
    """The destination durably promises never to run the job with this token."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Superseded(About):
    """A later epoch exists, so the source no longer owns the job."""

    later_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Done(About):
    """Acknowledges `Cancel` or `Settle`."""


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
"""Each message's tag on the wire. `_read` matches the same numbers."""


def encode_message(message: Message) -> bytes:
    """Encode a message. The caller must respect the size limits."""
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
            return (message.signed_token.encoded, message.work)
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
    """Decode a message, ignoring extra trailing fields, or raise `Malformed`."""
    match decode_document(data):
        case (1, int() as tag, str() as job, int() as epoch, *fields):
            return _read(tag, read_job(job), read_epoch(epoch), fields)
        case _:
            raise Malformed("unsupported migration message format")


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
        case 4, [bytes() as token, bytes() as work, *_]:
            return Commit(
                job=job,
                epoch=epoch,
                signed_token=read_ownership_token(token),
                work=_read_work(work),
            )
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
            raise Malformed(f"invalid or unsupported migration message of kind {tag}")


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
            raise Malformed("invalid checkpoint description")


def _read_work(data: bytes) -> bytes:
    if len(data) > WORK_BYTES_MAX:
        raise Malformed(
            f"job specification has {len(data)} bytes; at most {WORK_BYTES_MAX} allowed"
        )
    return data


def _read_reason(text: str) -> str:
    if len(text) > REASON_CHARACTERS_MAX:
        raise Malformed("reason is too long")
    return printable(text)


def printable(text: str) -> str:
    """Replace unprintable characters with question marks."""
    return "".join(char if char.isprintable() else "?" for char in text)

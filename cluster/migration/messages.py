"""Migration protocol messages and their encoding; see `docs/internals/protocol.md`.

A migration moves a job from its *source* node to a *destination*, in the order `Reserve`, `Stage`,
`Commit`, `Settle`. Only the job's *owner* may run it. `Commit` passes ownership on with a signed
*ownership token*, which raises the job's *epoch*, a counter of its changes of owner.

The source sends requests and the destination replies; both may be duplicated, delayed or reordered.
Mutual TLS authenticates them. Only the ownership token is signed, because it is stored.
"""

from dataclasses import field
from typing import Annotated, TypeAlias

from cluster.base.codec import decode_document, encode_document
from cluster.base.fields import read_text
from cluster.base.rows import FLAG, Form, OneOf, Row, blob, checked, number, printable, text
from cluster.base.structs import base_dataclass, dataclass
from cluster.migration.ownership import (
    DIGEST_BYTES,
    EPOCH,
    JOB_ID,
    SignedOwnershipToken,
    read_decision,
    read_ownership_token,
)

WORK_BYTES_MAX = 48 * 1024
"""Largest encoded job specification; fits in one document with the ownership token."""
DATA_BYTES_MAX = 2**60
REASON_CHARACTERS_MAX = 300
TOKEN_BYTES_MAX = 64
REASON = text(REASON_CHARACTERS_MAX)
_FORMAT = 1
_SHORT_REASON = Form(
    lambda value: printable(read_text(value, REASON_CHARACTERS_MAX)), REASON.writer
)
_SIZE = number(DATA_BYTES_MAX)
_WORK = blob(WORK_BYTES_MAX)
_SIGNED_TOKEN = Form(checked(bytes, read_ownership_token).reader, lambda token: token.encoded)


@base_dataclass(frozen=True, slots=True, kw_only=True)
class About:
    """Fields common to all messages: the job and its epoch at the source before migration."""

    job: Annotated[str, JOB_ID]
    epoch: Annotated[int, EPOCH]


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserve(About):
    """Create or renew a resource reservation."""

    decision: Annotated[str, checked(str, read_decision)]
    """The ID of the decision to migrate, for both nodes' audit logs."""
    work: Annotated[bytes, _WORK] = field(repr=False)
    """The encoded job specification."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancel(About):
    """Release the reservation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage(About):
    """Fetch the checkpoint and report progress; repeated until complete."""

    digest: Annotated[bytes, blob(DIGEST_BYTES, bytes_min=DIGEST_BYTES)] = field(repr=False)
    manifest_bytes: Annotated[int, _SIZE]
    data_bytes: Annotated[int, _SIZE]
    entries_count: Annotated[int, _SIZE]
    token: Annotated[bytes, blob(TOKEN_BYTES_MAX)] = field(repr=False)
    """Authorizes the download from the source."""
    is_shared: Annotated[bool, FLAG] = False
    """No longer set. It keeps its position in the message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit(About):
    """Transfer ownership; repeated until durably accepted or declined."""

    signed_token: Annotated[SignedOwnershipToken, _SIGNED_TOKEN]
    work: Annotated[bytes, _WORK] = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settle(About):
    """The source persisted the outcome, so the destination may eventually discard its record."""


Question: TypeAlias = Reserve | Cancel | Stage | Commit | Settle


@dataclass(frozen=True, slots=True, kw_only=True)
class Reserved(About):
    """Resources are reserved for `ttl_seconds`."""

    ttl_seconds: Annotated[int, _SIZE]


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused(About):
    """The request was rejected without changing the destination's state."""

    reason: Annotated[str, _SHORT_REASON]


@dataclass(frozen=True, slots=True, kw_only=True)
class Staging(About):
    """The checkpoint transfer is in progress."""

    verified_bytes: Annotated[int, _SIZE]


@dataclass(frozen=True, slots=True, kw_only=True)
class Staged(About):
    """The whole checkpoint is on the destination's disk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepted(About):
    """The destination persisted the token and is the job's sole owner."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Declined(About):
    """The destination durably promises never to run the job with this token."""

    reason: Annotated[str, _SHORT_REASON]


@dataclass(frozen=True, slots=True, kw_only=True)
class Superseded(About):
    """A later epoch exists, so the source no longer owns the job."""

    later_epoch: Annotated[int, EPOCH]


@dataclass(frozen=True, slots=True, kw_only=True)
class Done(About):
    """Acknowledges `Cancel` or `Settle`."""


Reply: TypeAlias = Reserved | Refused | Staging | Staged | Accepted | Declined | Superseded | Done
Message: TypeAlias = Question | Reply
_MESSAGES: OneOf[Message] = OneOf(
    Row(Reserve, (_FORMAT, 1)),
    Row(Cancel, (_FORMAT, 2)),
    Row(Stage, (_FORMAT, 3)),
    Row(Commit, (_FORMAT, 4)),
    Row(Settle, (_FORMAT, 5)),
    Row(Reserved, (_FORMAT, 11)),
    Row(Refused, (_FORMAT, 12)),
    Row(Staging, (_FORMAT, 13)),
    Row(Staged, (_FORMAT, 14)),
    Row(Accepted, (_FORMAT, 15)),
    Row(Declined, (_FORMAT, 16)),
    Row(Superseded, (_FORMAT, 17)),
    Row(Done, (_FORMAT, 18)),
)
"""Each message with its tag on the wire."""


def encode_message(message: Message) -> bytes:
    """Encode a message. The caller must respect the size limits."""
    return encode_document(_MESSAGES.write(message))


def decode_message(data: bytes) -> Message:
    """Decode a message, ignoring extra trailing fields, or raise `Malformed`."""
    return _MESSAGES.read(decode_document(data))

"""Inputs and effects of the source side of a migration."""

from dataclasses import field
from enum import StrEnum
from typing import TypeAlias

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.messages import Question, Reply
from cluster.rack.migration.ownership import SignedRight


class Step(StrEnum):
    """The phase of an outbound migration."""

    RESERVING = "reserving"
    STOPPING = "stopping"
    STAGING = "staging"
    HANDING = "handing"
    """The ownership transfer is being persisted: the point of no return."""
    COMMITTING = "committing"
    RELEASING = "releasing"
    RETAKING = "retaking"
    SETTLING = "settling"
    RELEASED = "released"
    REOWNED = "reowned"
    ABORTED = "aborted"


class Keeping(StrEnum):
    """The types of record that the source persists."""

    HANDED = "handed"
    RELEASED = "released"
    REOWNED = "reowned"


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkpoint:
    """Describes the checkpoint from which the job resumes."""

    digest: bytes = field(repr=False)
    manifest_bytes: int
    data_bytes: int
    entries_count: int
    token: bytes = field(repr=False)
    is_shared: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The parameters of one migration."""

    job: str
    epoch: int
    """The job's epoch at the source."""
    to: NodeId
    decision: str
    reason: str
    work: bytes = field(repr=False)
    stop_seconds: float = 0.0
    """Timeout for checkpointing and stopping, after which the migration aborts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Say:
    """Send a request to the destination; the reply returns as an input."""

    to: NodeId
    message: Question


@dataclass(frozen=True, slots=True, kw_only=True)
class Stop:
    """Checkpoint and stop the job if it is running, then report `Dead`."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Give:
    """Sign the ownership token, persist the transfer, then report `Kept` with the token."""

    data_digest: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Keep:
    """Persist the outcome, then report `Kept`. Repeated until confirmed."""

    what: Keeping
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Over:
    """The migration ended."""

    step: Step
    reason: str


Effect: TypeAlias = Say | Stop | Give | Keep | Over


@dataclass(frozen=True, slots=True, kw_only=True)
class Dead:
    """All of the job's processes have exited."""

    checkpoint: Checkpoint | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """The requested write is durable. After `Give`, carries the signed token."""

    right: SignedRight | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NotKept:
    """The write failed and changed nothing."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Dropped:
    """The migration was cancelled."""

    reason: str


Input: TypeAlias = Reply | Dead | Kept | NotKept | Dropped

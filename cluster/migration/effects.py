"""Inputs and effects of the source side of a migration.

A migration moves a job from its *source* node to a *destination*. The source's state machine does
no I/O. It returns *effects*, which its caller performs, and the results come back as *inputs*.
Only the job's *owner* may run it. The source passes ownership on with a signed *ownership token*,
which raises the job's *epoch*, a counter of its changes of owner.
"""

from dataclasses import field
from enum import StrEnum
from typing import TypeAlias

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.migration.messages import Question, Reply
from cluster.migration.ownership import SignedOwnershipToken


class MigrationStep(StrEnum):
    """The phase of an outbound migration."""

    RESERVING = "reserving"
    """The destination is asked for room."""
    STOPPING = "stopping"
    """The job checkpoints and stops."""
    STAGING = "staging"
    """The destination fetches the checkpoint."""
    HANDING = "handing"
    """The ownership transfer is being persisted. Only a failed write can still abort."""
    COMMITTING = "committing"
    """The token is sent until it is accepted, declined or superseded."""
    RELEASING = "releasing"
    """The source persists that the job has left."""
    RETAKING = "retaking"
    """The source persists that it owns the declined job again."""
    SETTLING = "settling"
    """The destination is notified that the outcome is durable."""
    RELEASED = "released"
    REOWNED = "reowned"
    ABORTED = "aborted"


class OutboundRecordKind(StrEnum):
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
    """Authorizes the destination to download the checkpoint. It is not the ownership token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationPlan:
    """The parameters of one migration."""

    job: str
    epoch: int
    """The job's epoch at the source."""
    to: NodeId
    decision: str
    """The ID of the decision to migrate, for both nodes' audit logs."""
    reason: str
    work: bytes = field(repr=False)
    """The encoded job specification."""
    stop_seconds: float = 0.0
    """Timeout for checkpointing and stopping, after which the migration aborts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SendRequest:
    """Send a request to the destination; the reply returns as an input."""

    to: NodeId
    message: Question


@dataclass(frozen=True, slots=True, kw_only=True)
class Stop:
    """Checkpoint and stop the job if it is running, then report `JobStopped`."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferOwnership:
    """Sign the ownership token, persist the transfer, then report `WritePersisted` with it."""

    data_digest: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistOutcome:
    """Persist the outcome, then report `WritePersisted`. Repeated until confirmed."""

    kind: OutboundRecordKind
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationEnded:
    """The migration ended."""

    step: MigrationStep
    reason: str


Effect: TypeAlias = SendRequest | Stop | TransferOwnership | PersistOutcome | MigrationEnded


@dataclass(frozen=True, slots=True, kw_only=True)
class JobStopped:
    """All of the job's processes have exited."""

    checkpoint: Checkpoint | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class WritePersisted:
    """The requested write is durable. After `TransferOwnership`, carries the signed token."""

    signed_token: SignedOwnershipToken | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistFailed:
    """The write failed and changed nothing."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationCancelled:
    """The migration was cancelled."""

    reason: str


Input: TypeAlias = Reply | JobStopped | WritePersisted | PersistFailed | MigrationCancelled

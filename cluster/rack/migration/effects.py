"""What a giver is told and what it orders, in one hand-over.

Its own file because these are the words between the table of steps and whoever carries it out. It
must not know which step follows which.
"""

from dataclasses import field
from enum import StrEnum
from typing import TypeAlias

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.messages import Question, Reply
from cluster.rack.migration.ownership import SignedRight


class Step(StrEnum):
    """Where a hand-over is."""

    RESERVING = "reserving"
    STOPPING = "stopping"
    STAGING = "staging"
    HANDING = "handing"
    """The right is being put on disk as given: the point of no return."""
    COMMITTING = "committing"
    RELEASING = "releasing"
    RETAKING = "retaking"
    SETTLING = "settling"
    RELEASED = "released"
    REOWNED = "reowned"
    ABORTED = "aborted"


class Keeping(StrEnum):
    """What is put on the giver's disk."""

    HANDED = "handed"
    RELEASED = "released"
    REOWNED = "reowned"


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkpoint:
    """What the job is to go on from."""

    digest: bytes = field(repr=False)
    manifest_bytes: int
    data_bytes: int
    entries_count: int
    token: bytes = field(repr=False)
    is_shared: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """One hand-over as it was decided."""

    job: str
    epoch: int
    """The giver's."""
    to: NodeId
    decision: str
    reason: str
    work: bytes = field(repr=False)
    stop_seconds: float = 0.0
    """How long saving and stopping may take; then it stays where it is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Say:
    """Ask the taker; the answer comes back as an input."""

    to: NodeId
    message: Question


@dataclass(frozen=True, slots=True, kw_only=True)
class Stop:
    """Save and stop the job, if it runs: `Dead` is to follow."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Give:
    """Make the right, put it on disk as given, and say `Kept` with it."""

    data_digest: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Keep:
    """Put this on disk, and say `Kept`; it is asked for until that has come."""

    what: Keeping
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Over:
    """It has ended: as what, and why."""

    step: Step
    reason: str


Effect: TypeAlias = Say | Stop | Give | Keep | Over


@dataclass(frozen=True, slots=True, kw_only=True)
class Dead:
    """Nothing of the job runs any more, and this is what it left."""

    checkpoint: Checkpoint | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """What was asked for is on disk; with `Give` the right that was made."""

    right: SignedRight | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NotKept:
    """The disk, or the journal, refuses; nothing has happened."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Dropped:
    """It is not to be moved any more."""

    reason: str


Input: TypeAlias = Reply | Dead | Kept | NotKept | Dropped

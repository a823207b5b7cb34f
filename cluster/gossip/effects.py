"""Outputs of the gossip state machine, which the driver must execute in order.

The state machine tracks which nodes are alive, and does no I/O. The *driver* is the code that owns
its socket and files. An *incarnation* is one run of a node's agent; its number, the `epoch`, rises
with each start and is the first part of every `Version`.
"""

from dataclasses import field
from typing import TYPE_CHECKING, TypeAlias

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.base.structs import dataclass
from cluster.gossip.messages import NEVER, Address, Application, Statement, Version

if TYPE_CHECKING:
    from cluster.gossip.envelope import DropReason


@dataclass(frozen=True, slots=True, kw_only=True)
class HighWaterMark:
    """The highest versions seen from a node, persisted to reject replays after a restart."""

    node_id: NodeId
    member: Version = NEVER
    state: Version = NEVER
    has_left: bool = False
    """Whether the node left gracefully, so it is not reported as failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Send:
    """Send a datagram."""

    to: Address
    datagram: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberChanged:
    """A member's status changed."""

    node_id: NodeId
    before: MemberState | None
    after: MemberState
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistHighWaterMarks:
    """Persist the high-water marks for the next incarnation."""

    marks: tuple[HighWaterMark, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistEpoch:
    """Persist the incarnation number *before* any later send."""

    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchCertificates:
    """Fetch and validate certificates over a stream. Empty `node_ids` requests a full sync."""

    address: Address
    node_ids: tuple[NodeId, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Deliver:
    """Deliver an authenticated, deduplicated application message."""

    sender: NodeId
    message: Application


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorRecordReceived:
    """An unverified operator record arrived. Apply and relay it if it is valid."""

    record: bytes = field(repr=False)
    source: Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Equivocated:
    """A node signed conflicting statements with the same version."""

    node_id: NodeId
    proof: tuple[Statement, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Paused:
    """The local process was paused; it suspects no member until it has caught up."""

    pause_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejected:
    """An incoming datagram or message was dropped."""

    reason: DropReason
    source: Address


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaveEnded:
    """A graceful leave was acknowledged by enough peers, or timed out."""

    informed_count: int


Effect: TypeAlias = (
    Send
    | MemberChanged
    | PersistHighWaterMarks
    | PersistEpoch
    | FetchCertificates
    | Deliver
    | OperatorRecordReceived
    | Equivocated
    | Paused
    | Rejected
    | LeaveEnded
)

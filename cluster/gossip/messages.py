"""Gossip message types; see `docs/internals/protocol.md`.

Nodes track each other with the SWIM protocol: they probe random members, and gossip what they
learn. Pings and acks carry a `view_digest`, a hash of the sender's member records. If two digests
differ, *anti-entropy* finds and repairs the difference, with `BucketSummary` and `DigestPage`.

A *statement* is signed by its origin and relayed unchanged. Other messages pass between two peers
and are authenticated by their envelope.
"""

from dataclasses import field
from enum import IntEnum
from typing import NewType, TypeAlias

from cluster.base.ids import NodeId, NodeName, RackId
from cluster.base.structs import dataclass

Address = NewType("Address", str)
"""HOST:PORT. Never used as an identity."""


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Version:
    """Orders a node's statements without a clock. Only that node can sign a higher version.

    `epoch` is the persisted incarnation number; `sequence` counts within an incarnation.
    """

    epoch: int
    sequence: int

    def next(self) -> Version:
        """Return the next version in the same incarnation."""
        return Version(epoch=self.epoch, sequence=self.sequence + 1)


NEVER = Version(epoch=0, sequence=0)
"""Lower than every real version."""


class StatementKind(IntEnum):
    """Statement types. Values must never be reused."""

    MEMBER = 1
    """SWIM's alive message. A higher version refutes suspicion."""
    STATE = 2
    """Opaque node state, sent to rack peers every second."""
    SUMMARY = 3
    """Opaque rack summary, broadcast by the rack's live node with the lowest ID."""
    SUSPECT = 4
    """The signer's probe of the subject failed."""
    FAILED = 5
    """The signer declared the subject failed."""
    LEFT = 6
    """The signer left gracefully. Replaces its member record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """A signed statement, with its original encoding for relaying."""

    kind: StatementKind
    signer: NodeId
    version: Version
    body: bytes = field(repr=False)
    encoded: bytes = field(repr=False)
    """Header, body and signature."""

    @property
    def is_claim(self) -> bool:
        """Whether the statement reports another member as suspect or failed."""
        return self.kind is StatementKind.SUSPECT or self.kind is StatementKind.FAILED


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberRecord:
    """The body of MEMBER."""

    name: NodeName
    rack: RackId
    addresses: tuple[Address, ...]
    chain_hash: bytes = field(repr=False, default=b"")
    """Hash of the certificate chain, which is fetched over a stream."""


class Evidence(IntEnum):
    """Why a node is suspected."""

    SILENCE = 0
    REFUSED = 1
    """The host returned ICMP port unreachable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The body of SUSPECT and FAILED. It is void once the subject's version is higher."""

    subject: NodeId
    subject_version: Version
    evidence: Evidence = Evidence.SILENCE


@dataclass(frozen=True, slots=True, kw_only=True)
class RackSummary:
    """The body of SUMMARY."""

    rack: RackId
    payload: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Ping:
    """A probe, acknowledged immediately and only by its target."""

    nonce: int
    target: NodeId
    view_digest: int
    is_bare: bool = False
    """Requests an ack without piggybacked messages, so that it can be relayed."""
    log_digest: int = 0
    """Of the sender's operator and limit records; 0 for none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ack:
    """A probe response. Echoing the nonce prevents replay."""

    nonce: int
    view_digest: int
    log_digest: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class PingRequest:
    """A request for an indirect probe with the requester's nonce (SWIM's ping-req)."""

    nonce: int
    target: NodeId
    address: Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Nack:
    """Reports a failed indirect probe, proving that the helper is reachable."""

    nonce: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Relayed:
    """The target's signed ack datagram, forwarded by a helper."""

    datagram: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketSummary:
    """The sender's membership digest, split into 64 buckets for anti-entropy."""

    buckets: tuple[int, ...] = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class DigestEntry:
    """The version and hash of the sender's record for one member."""

    node_id: NodeId
    version: Version
    content_hash: int = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class DigestPage:
    """The sender's entries in an inclusive ID range of one bucket."""

    begin: bytes
    end: bytes
    entries: tuple[DigestEntry, ...]
    is_reply: bool = False
    """If set, the receiver sends its newer records but no further page."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StateDigest:
    """A request for rack peer states newer than the listed versions."""

    entries: tuple[DigestEntry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorBroadcast:
    """An operator record, which gossip carries at top priority without verifying it."""

    record: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Application:
    """A unicast message from a higher layer."""

    channel: int
    priority: int
    """0 is the most urgent."""
    payload: bytes = field(repr=False)


Message: TypeAlias = (
    Ping
    | Ack
    | PingRequest
    | Nack
    | Relayed
    | BucketSummary
    | DigestPage
    | StateDigest
    | OperatorBroadcast
    | Application
    | Statement
)

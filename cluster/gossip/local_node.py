"""The local node's identity, incarnation and sequence numbers.

An *incarnation* is one run of the agent, and its number is the `epoch`. A *statement* is a signed
message that other nodes relay; its version is the epoch and a sequence number. The *member record*
is the statement that gives this node's name, rack and addresses. A *claim* is a statement that one
version of another member is suspect or has failed.
"""

from dataclasses import field

from cluster.base.ids import ClusterId, NodeId
from cluster.base.signatures import Signer
from cluster.base.structs import dataclass
from cluster.gossip.envelope import seal
from cluster.gossip.fields import Fields
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.messages import Address, Claim, MemberRecord, Statement, StatementKind, Version
from cluster.gossip.statements import claim_body, member_body, sign_statement


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalIdentity:
    """The local node's identity at startup."""

    cluster_id: ClusterId
    member_identity: MemberIdentity
    addresses: tuple[Address, ...]
    chain_hash: bytes = field(repr=False, default=b"")
    epoch: int
    """The incarnation number; must be incremented and persisted before any send."""


class LocalMember:
    """Versions and signs the local node's statements and datagrams."""

    def __init__(self, identity: LocalIdentity, signer: Signer) -> None:
        self._identity = identity
        self._signer = signer
        self._addresses = identity.addresses
        self._epoch = identity.epoch
        self._counts = {StatementKind.STATE: 0, StatementKind.SUMMARY: 0, StatementKind.SUSPECT: 0}
        """The last sequence number of each kind. Both kinds of claim count as `SUSPECT`."""
        self._datagrams_total = 0
        self._member = self._sign_member(Version(epoch=self._epoch, sequence=1))

    @property
    def node_id(self) -> NodeId:
        """The local node ID."""
        return self._identity.member_identity.node_id

    @property
    def identity(self) -> MemberIdentity:
        """The identity in the local certificate."""
        return self._identity.member_identity

    @property
    def cluster_id(self) -> ClusterId:
        """The local cluster ID."""
        return self._identity.cluster_id

    @property
    def address(self) -> Address | None:
        """The primary advertised address."""
        return self._addresses[0] if self._addresses else None

    @property
    def epoch(self) -> int:
        """The current incarnation number."""
        return self._epoch

    @property
    def member(self) -> Statement:
        """The current signed member record."""
        return self._member

    def refute(self) -> Statement:
        """Sign a newer member record, which voids all claims against earlier versions."""
        self._member = self._sign_member(self._member.version.next())
        return self._member

    def move(self, addresses: tuple[Address, ...]) -> Statement:
        """Sign a member record with new addresses."""
        self._addresses = addresses
        return self.refute()

    def supersede(self, seen: Version) -> Statement:
        """Start an incarnation above `seen`, for example after a restore from an old backup."""
        self._epoch = max(self._epoch, seen.epoch) + 1
        self._counts = dict.fromkeys(self._counts, 0)
        self._datagrams_total = 0
        self._member = self._sign_member(Version(epoch=self._epoch, sequence=1))
        return self._member

    def leave(self) -> Statement:
        """Sign a leave statement."""
        self._member = self._sign(StatementKind.LEFT, self._member.version.next(), ())
        return self._member

    def sign_next(self, kind: StatementKind, body: Fields) -> Statement:
        """Sign a state or summary with the next sequence number."""
        self._counts[kind] += 1
        return self._sign(kind, Version(epoch=self._epoch, sequence=self._counts[kind]), body)

    def accuse(self, kind: StatementKind, claim: Claim) -> Statement:
        """Sign a claim that another member is suspect or failed."""
        self._counts[StatementKind.SUSPECT] += 1
        version = Version(epoch=self._epoch, sequence=self._counts[StatementKind.SUSPECT])
        return self._sign(kind, version, claim_body(claim))

    def seal(self, payload: bytes, *, is_signed: bool) -> bytes:
        """Build an outgoing datagram."""
        sequence = 0
        if is_signed:
            self._datagrams_total += 1
            sequence = self._datagrams_total
        return seal(
            payload,
            cluster_id=self.cluster_id,
            sender=self.node_id,
            version=Version(epoch=self._epoch, sequence=sequence),
            signer=self._signer if is_signed else None,
        )

    def _sign_member(self, version: Version) -> Statement:
        record = MemberRecord(
            name=self.identity.name,
            rack=self.identity.rack,
            addresses=self._addresses,
            chain_hash=self._identity.chain_hash,
        )
        return self._sign(StatementKind.MEMBER, version, member_body(record))

    def _sign(self, kind: StatementKind, version: Version, body: Fields) -> Statement:
        return sign_statement(kind, version, body, cluster_id=self.cluster_id, signer=self._signer)

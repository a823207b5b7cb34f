"""Validates gossip statements and merges them into local state.

A *statement* is a message that one node signed and others relay: its *member record* (name, rack
and addresses), its state, its rack's summary, its leave, or a *claim* that another member is
suspect or has failed. Its *version* orders it among its signer's statements. A node *equivocates*
if it signs two different statements with one version. A node is *excluded* once an operator has
removed or revoked it. The rules are:

1. The signer must have a known certificate and not be excluded. Stale and duplicate statements are
  dropped before signature verification.
2. Only a node's own signature raises its version.
3. A node that equivocates is quarantined and reported, never expelled: it may be a cloned disk.

Claims about other members are handled in `suspicions`.
"""

from collections.abc import Iterable, Iterator, Mapping

from cluster.base.errors import Misuse
from cluster.base.fields import DecodeError
from cluster.base.ids import ClusterId, NodeId
from cluster.base.members import MemberState
from cluster.base.signatures import Verifier
from cluster.gossip.broadcast_queue import BroadcastPriority
from cluster.gossip.effects import Equivocated, FetchCertificates, HighWaterMark, MemberChanged
from cluster.gossip.entry import slot_of
from cluster.gossip.envelope import DatagramAuthenticator, DropReason
from cluster.gossip.local_node import LocalMember
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.members import Member, missing_member
from cluster.gossip.messages import NEVER, Address, MemberRecord, Statement, StatementKind, Version
from cluster.gossip.outbox import Outbox, broadcast_key
from cluster.gossip.records import MergeOutcome, StatementTable
from cluster.gossip.settings import GossipSettings
from cluster.gossip.shared_baseline import EMPTY_BASELINE, SharedBaseline
from cluster.gossip.statements import (
    read_claim,
    read_member,
    read_state,
    read_summary,
    verify_statement,
)
from cluster.gossip.suspicions import SuspicionTracker

_PENDING_MAX = 4096
_REMOVED_SECONDS = 600.0
"""How long a removed member stays listed before it is reaped."""


class StateMerger:
    """Applies statements to the records and members of one node.

    It also holds the identities of trusted nodes, and which nodes are excluded. `merge_statement`
    is the way in for received statements. A member record or leave from an unknown signer waits for
    its certificate, and that signer's other statements are dropped. Of a known signer's statements,
    a claim goes to `SuspicionTracker`, and any other is checked by `_handle_record`, stored in
    `records`, and applied to `members`.
    """

    def __init__(
        self,
        *,
        own: LocalMember,
        settings: GossipSettings,
        outbox: Outbox,
        suspicions: SuspicionTracker,
        verifier: Verifier,
        marks: Mapping[NodeId, HighWaterMark],
        baseline: SharedBaseline = EMPTY_BASELINE,
    ) -> None:
        self._own = own
        self._settings = settings
        self._outbox = outbox
        self._verifier = verifier
        self.stored_marks = dict(marks)
        """The versions seen before this start or of reaped members. Lower ones are replays."""
        self.records = StatementTable(baseline)
        self.members = suspicions.members
        self._suspicions = suspicions
        self._baseline = baseline
        self._identities = {own.node_id: own.identity}
        self._awaiting_record: dict[NodeId, float] = {}
        """When each node without a member record was first trusted."""
        self._excluded: dict[NodeId, str] = {}
        self._buffered: dict[NodeId, Statement] = {}
        """Member records that wait for their signer's certificate."""
        self._missing_certificates: dict[Address, dict[NodeId, None]] = {}
        """The certificates to request, by the address that sent a statement without one."""
        self._should_broadcast = True
        """Whether joins being merged should be rebroadcast."""
        self.summary_seconds: dict[NodeId, float] = {}
        """Arrival time of the latest rack summary, by origin."""
        self.conflicting_version: Version | None = None
        """A version signed with the local key by an unknown incarnation."""
        self.authenticator = DatagramAuthenticator(
            cluster_id=own.cluster_id,
            own_id=own.node_id,
            verifier=verifier,
            settings=settings,
            public_key_of=self._public_key_of,
        )
        for mark in marks.values():
            self.authenticator.set_minimum_epoch(mark.node_id, mark.member.epoch)
        self.records.put(own.member)

    @property
    def own_id(self) -> NodeId:
        """The local node ID."""
        return self._own.node_id

    @property
    def cluster_id(self) -> ClusterId:
        """The local cluster ID."""
        return self._own.cluster_id

    def trust(self, identity: MemberIdentity, now: float, *, are_news: bool = True) -> None:
        """Trust a validated identity and apply any statement buffered for it."""
        node_id = identity.node_id
        if node_id == self._own.node_id:
            return
        self._identities[node_id] = identity
        if self.members.get(node_id) is None:
            self._awaiting_record.setdefault(node_id, now)
        waiting = self._buffered.pop(node_id, None)
        if waiting is not None:
            self.merge_statements([waiting], Address(""), now, are_news=are_news)

    def is_known(self, node_id: NodeId) -> bool:
        """Whether the node's certificate is known."""
        return self._identity_of(node_id) is not None

    def has_others(self) -> bool:
        """Whether any other known node has neither left nor been removed."""
        gone = (MemberState.LEFT, MemberState.REMOVED)
        if any(member.status not in gone for member in self.members):
            return True
        return any(not self._is_gone(node_id) for node_id in self._awaiting_record)

    def absent(self, now: float) -> Iterator[Member]:
        """Yield, as failed, members known before the restart that have been silent since."""
        latest = now - self._settings.newcomer_seconds
        for node_id, since in self._awaiting_record.items():
            if since <= latest and node_id in self.stored_marks and not self._is_gone(node_id):
                yield missing_member(self._require_identity(node_id), since)

    def _is_gone(self, node_id: NodeId) -> bool:
        mark = self.stored_marks.get(node_id)
        is_known_to_have_left = mark is not None and mark.has_left
        return node_id in self._excluded or is_known_to_have_left

    def is_excluded(self, node_id: NodeId) -> bool:
        """Whether an operator removed or revoked the node."""
        return node_id in self._excluded

    def exclude(self, node_id: NodeId, reason: str, now: float) -> None:
        """Discard a removed or revoked node's statements and ignore future ones."""
        self._excluded[node_id] = reason
        self._buffered.pop(node_id, None)
        self.records.drop(node_id)
        self._outbox.broadcasts.drop(broadcast_key(StatementKind.MEMBER, node_id, None))
        self._outbox.broadcasts.drop(broadcast_key(StatementKind.SUMMARY, node_id, None))
        self._suspicions.withdraw(node_id)
        subject = self.members.get(node_id)
        if subject is not None and subject.status is not MemberState.REMOVED:
            self._suspicions.clear(subject)
            self._outbox.emit(self.members.change(subject, MemberState.REMOVED, reason, now))

    def forget(self, now: float) -> None:
        """Reap removed members, keeping their high-water marks in case they rejoin."""
        for node_id in self._excluded:
            member = self.members.get(node_id)
            if member is None or now - member.changed_seconds < _REMOVED_SECONDS:
                continue
            self.stored_marks[node_id] = HighWaterMark(
                node_id=node_id, member=member.version, state=member.state_version
            )
            self.members.forget(member)
            self._identities.pop(node_id, None)

    def readmit(self, identity: MemberIdentity, now: float) -> None:
        """Readmit an excluded node that has a new valid certificate."""
        self._excluded.pop(identity.node_id, None)
        self.trust(identity, now)

    def merge_statement(self, statement: Statement, source: Address, now: float) -> None:
        """Validate and merge a received statement."""
        signer = statement.signer
        if signer in self._excluded:
            self._outbox.reject(DropReason.EXCLUDED, source)
        elif not self.is_known(signer):
            self._await_certificate(statement, source)
        else:
            try:
                self._merge_known(statement, source, now)
            except DecodeError:
                self._outbox.reject(DropReason.MALFORMED, source)

    def merge_statements(
        self, statements: Iterable[Statement], source: Address, now: float, *, are_news: bool
    ) -> None:
        """Merge statements received in a stream sync.

        Clear `are_news` for an initial sync: rebroadcasting it would dominate the traffic of a mass
        join, and anti-entropy repairs any gap.
        """
        for statement in statements:
            if not self.is_known(statement.signer):
                self._buffer_unknown(statement)  # the certificate follows
                continue
            self._should_broadcast = are_news
            self.merge_statement(statement, source, now)
            self._should_broadcast = True

    def request_missing_certificates(self) -> None:
        """Request missing certificates, batched by source."""
        for address, node_ids in self._missing_certificates.items():
            missing = tuple(node_id for node_id in node_ids if not self.is_known(node_id))
            if missing:
                self._outbox.emit(FetchCertificates(address=address, node_ids=missing))
        self._missing_certificates.clear()

    def _identity_of(self, node_id: NodeId) -> MemberIdentity | None:
        identity = self._identities.get(node_id)
        return self._baseline.identities.get(node_id) if identity is None else identity

    def _require_identity(self, node_id: NodeId) -> MemberIdentity:
        identity = self._identity_of(node_id)
        if identity is None:
            raise Misuse(f"no identity is known for node {node_id}")
        return identity

    def _public_key_of(self, node_id: NodeId) -> bytes | DropReason:
        if node_id in self._excluded:
            return DropReason.EXCLUDED
        identity = self._identity_of(node_id)
        return DropReason.UNKNOWN if identity is None else identity.public_key

    def _await_certificate(self, statement: Statement, source: Address) -> None:
        if statement.kind not in (StatementKind.MEMBER, StatementKind.LEFT):
            self._outbox.reject(DropReason.UNKNOWN, source)
        elif not self._buffer_unknown(statement):
            self._outbox.reject(DropReason.BUDGET, source)
        else:
            self._missing_certificates.setdefault(source, {})[statement.signer] = None

    def _buffer_unknown(self, statement: Statement) -> bool:
        """Buffer an unknown signer's newest member record; return False if that is not possible."""
        if statement.kind not in (StatementKind.MEMBER, StatementKind.LEFT):
            return False
        buffered = self._buffered.get(statement.signer)
        if buffered is None and len(self._buffered) >= _PENDING_MAX:
            return False
        if buffered is None or buffered.version < statement.version:
            self._buffered[statement.signer] = statement
        return True

    def _merge_known(self, statement: Statement, source: Address, now: float) -> None:
        if statement.signer == self._own.node_id:
            self._merge_about_self(statement, source, now)
        elif statement.is_claim:
            self._suspicions.handle_claim(
                statement,
                read_claim(statement.body),
                lambda: self._verify(statement, source, now),
                now,
            )
        elif self.records.compare(statement) in (MergeOutcome.NEWER, MergeOutcome.EQUIVOCATION):
            self._handle_record(statement, source, now)

    def _verify(self, statement: Statement, source: Address, now: float) -> bool:
        refusal = self.authenticator.verify(
            lambda: verify_statement(
                statement,
                cluster_id=self._own.cluster_id,
                public_key=self._require_identity(statement.signer).public_key,
                verifier=self._verifier,
            ),
            source,
            now,
        )
        if refusal is not None:
            self._outbox.reject(refusal, source)
        return refusal is None

    def _merge_about_self(self, statement: Statement, source: Address, now: float) -> None:
        """Notice a record under the local key that supersedes or contradicts the stored one."""
        if statement.kind not in (StatementKind.MEMBER, StatementKind.LEFT):
            return
        if self.records.compare(statement) not in (MergeOutcome.NEWER, MergeOutcome.EQUIVOCATION):
            return
        if self._verify(statement, source, now):
            self.records.put(statement)
            self.conflicting_version = max(self.conflicting_version or NEVER, statement.version)

    def _handle_record(self, statement: Statement, source: Address, now: float) -> None:
        """Store and apply a new record, unless it contradicts its certificate or is a replay."""
        identity = self._require_identity(statement.signer)
        stored_mark = self.stored_marks.get(
            statement.signer, HighWaterMark(node_id=statement.signer)
        )
        record: MemberRecord | None = None
        match statement.kind:
            case StatementKind.MEMBER:
                record = read_member(statement.body)
                matches_certificate = (record.name, record.rack) == (identity.name, identity.rack)
                lowest_version = stored_mark.member
            case StatementKind.SUMMARY:
                matches_certificate = read_summary(statement.body).rack == identity.rack
                lowest_version = NEVER
            case StatementKind.STATE:
                matches_certificate = identity.rack == self._own.identity.rack
                lowest_version = stored_mark.state
            case _:
                matches_certificate = True
                lowest_version = stored_mark.member
        if not matches_certificate:
            self._outbox.reject(DropReason.CONTRADICTS_CERTIFICATE, source)
        elif statement.version < lowest_version:
            self._outbox.reject(DropReason.REPLAYED, source)
        elif self._verify(statement, source, now):
            outcome = self.records.put(statement)
            if outcome is MergeOutcome.EQUIVOCATION:
                # The version is unchanged, so claims and addresses stay as they are.
                self._quarantine(statement)
            else:
                self._apply(statement, record, now)

    def _apply(self, statement: Statement, record: MemberRecord | None, now: float) -> None:
        match statement.kind:
            case StatementKind.MEMBER:
                self._apply_member(statement, record or read_member(statement.body), now)
            case StatementKind.LEFT:
                self._apply_left(statement, now)
            case StatementKind.STATE:
                member = self.members.get(statement.signer)
                if member is not None:
                    member.state_body = read_state(statement.body)
                    member.state_seconds = member.last_contact_seconds = now
                    member.state_version = statement.version
            case _:
                self.summary_seconds[statement.signer] = now
                self._outbox.broadcast(statement, BroadcastPriority.SUMMARY)

    def _apply_member(self, statement: Statement, record: MemberRecord, now: float) -> None:
        identity = self._require_identity(statement.signer)
        member = self.members.get(statement.signer)
        self.authenticator.set_minimum_epoch(statement.signer, statement.version.epoch)
        if member is None:
            member = Member(
                identity=identity,
                record=record,
                version=statement.version,
                status=MemberState.ALIVE,
                changed_seconds=now,
            )
            self.members.add(member)
            self._awaiting_record.pop(member.node_id, None)
            if self._should_broadcast:
                self._outbox.broadcast(statement, BroadcastPriority.MEMBER)
            self._outbox.emit(
                MemberChanged(
                    node_id=member.node_id, before=None, after=MemberState.ALIVE, reason="joined"
                )
            )
            for claim in self._suspicions.pop_early_claims(member.node_id):
                self.merge_statement(claim, Address(""), now)
            return
        is_restart = statement.version.epoch > member.version.epoch
        self._suspicions.clear(member)
        member.is_quarantined = False
        is_move = member.record.addresses != record.addresses
        self.members.renew(member, identity, record, statement.version)
        if is_restart:
            # Frequent restarts indicate a crash loop or a competing clone.
            member.flaps.add(now, self._settings.flap_half_life_seconds)
            member.state_body = None
            member.state_seconds = None
            member.misses_count = 0
        if is_restart:
            reason = "restarted"
        elif is_move:
            reason = "moved"
        else:
            reason = "refuted"
        if member.status is not MemberState.ALIVE or is_move:
            self._outbox.emit(self.members.change(member, MemberState.ALIVE, reason, now))
        self._outbox.broadcast(statement, BroadcastPriority.CLAIM)

    def _apply_left(self, statement: Statement, now: float) -> None:
        member = self.members.get(statement.signer)
        if member is None:
            # The node was never listed here, but other members need its leave.
            self._awaiting_record.pop(statement.signer, None)
            self._outbox.broadcast(statement, BroadcastPriority.CLAIM)
            return
        self._suspicions.clear(member)
        member.version = statement.version
        if member.status is not MemberState.LEFT:
            self._outbox.emit(self.members.change(member, MemberState.LEFT, "graceful leave", now))
        self._outbox.broadcast(statement, BroadcastPriority.CLAIM)

    def _quarantine(self, statement: Statement) -> None:
        entry = self.records.get(slot_of(statement.kind), statement.signer)
        member = self.members.get(statement.signer)
        if entry is None or member is None:
            return
        member.is_quarantined = True
        for index, proof in enumerate(entry.statements):
            # Queue one proof per node, so repeated equivocation cannot flood the queue.
            key = ("proof", proof.signer, index)
            self._outbox.broadcast_as(key, proof, BroadcastPriority.CLAIM)
        self._outbox.emit(Equivocated(node_id=statement.signer, proof=entry.statements))

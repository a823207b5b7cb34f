"""The suspect and failed transitions, driven by local probes and peers' claims.

A *claim* is a signed statement in which an *accuser* says that one version of a member, its
*subject*, is suspect or has failed. A member that is still running *refutes* a claim by signing a
higher version. A member is *live* while it is alive or suspect.

A claim is void once its subject's version increases. Only claims from live members count. A member
that accuses more than half of the cluster is ignored as probably partitioned. Timeouts are in
`suspicion_timer`.
"""

from collections.abc import Callable

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.gossip.broadcast_queue import BroadcastPriority
from cluster.gossip.local_node import LocalMember
from cluster.gossip.members import Member, MemberList
from cluster.gossip.messages import Claim, Evidence, Statement, StatementKind
from cluster.gossip.outbox import Outbox, broadcast_key
from cluster.gossip.settings import GossipSettings
from cluster.gossip.suspicion_timer import Suspicion, ends_seconds

_ACCUSERS_ENOUGH = 5
"""Further accusations would change nothing and are not broadcast."""
_ACCUSED_FEW = 3
"""A member may always accuse this many others, even if they are most of a small cluster."""
_EARLY_MAX = 256


class SuspicionTracker:
    """Tracks suspicions and declares members failed.

    Evidence comes from local probes (`accuse`) and from peers (`handle_claim`), and is collected in
    each member's `Suspicion`. `expire` fails the members whose timeout has passed. A claim against
    the local node only sets `accused_by`, on which `Refuter` acts.
    """

    def __init__(
        self, *, own: LocalMember, settings: GossipSettings, outbox: Outbox, members: MemberList
    ) -> None:
        self._own = own
        self._settings = settings
        self._outbox = outbox
        self.members = members
        self.accused_by: NodeId | None = None
        """The accuser of the local node's current version, if a refutation is pending."""
        self._end_seconds: float | None = None
        """Lower bound on the next suspicion timeout."""
        self._deadline_live_count = 0
        """The live member count when that bound was computed."""
        self._early_claims: dict[tuple[NodeId, NodeId], Statement] = {}
        """FAILED claims whose signer or subject is still unknown, by (signer, subject)."""

    def accuse(self, member: Member, evidence: Evidence, began: float, now: float) -> None:
        """Suspect a member after a failed local probe."""
        if not member.is_live or not member.address:
            return
        suspicion = self._suspect(member, began, "probe from this node failed", now)
        is_enough = len(suspicion.accusers) >= _ACCUSERS_ENOUGH
        if suspicion.accuse(self._own.node_id, evidence, now) and not is_enough:
            self._broadcast_claim(StatementKind.SUSPECT, member, evidence)
        self._advance_deadline(member)

    def handle_claim(
        self, statement: Statement, claim: Claim, is_genuine: Callable[[], bool], now: float
    ) -> None:
        """Handle a peer's claim, verifying its signature only if it would change state."""
        if claim.subject == self._own.node_id:
            is_current = claim.subject_version == self._own.member.version
            if is_current and self.accused_by is None and is_genuine():
                self.accused_by = statement.signer
            return

        # A claim can arrive before this node has heard of its subject or its signer.
        member = self.members.get(claim.subject)
        accuser = self.members.get(statement.signer)
        if member is None or accuser is None:
            self._buffer_early_claim(statement, claim)
            return
        if not accuser.is_live:
            return
        if member.status is MemberState.FAILED:
            self._collect_failure_claim(statement, claim, member, is_genuine)
        if not member.is_live:
            return

        # Ignore a claim about another version of the member, and one that is counted already.
        if claim.subject_version != member.version or _is_counted(statement, claim, member):
            return
        if self._accuses_most(accuser) or not is_genuine():
            return

        # A probe timeout means that the accuser already waited one interval.
        is_silence = claim.evidence is Evidence.SILENCE
        started_at = now - self._settings.probe_interval_seconds if is_silence else now
        suspicion = self._suspect(member, started_at, f"suspected by {accuser.identity.name}", now)
        suspicion.accuse(statement.signer, claim.evidence, now)
        self._advance_deadline(member)
        member.claims[statement.signer] = statement
        if statement.kind is StatementKind.FAILED:
            suspicion.declared_failed[statement.signer] = None
        self._outbox.broadcast(statement, BroadcastPriority.CLAIM, claim.subject)

        # Enough peers must have declared the failure, and this node must have had no contact.
        quorum = min(self._settings.quorum_count, self.members.live_count)
        if len(suspicion.declared_failed) >= quorum and not self._had_contact(member, now):
            self._declare_failed(member, now)

    def withdraw(self, accuser: NodeId) -> None:
        """Discard all claims made by `accuser`."""
        for member in (*self.members.suspects, *self.members.failed):
            if member.suspicion is not None:
                member.suspicion.accusers.pop(accuser, None)
                member.suspicion.declared_failed.pop(accuser, None)
                member.claims.pop(accuser, None)
                self._outbox.broadcasts.drop(
                    broadcast_key(StatementKind.SUSPECT, accuser, member.node_id)
                )

    def failure_claims(self, node_id: NodeId) -> list[Statement]:
        """Return up to a quorum of FAILED claims against a failed member."""
        member = self.members.get(node_id)
        if member is None or member.status is not MemberState.FAILED:
            return []
        claims = [
            statement
            for statement in member.claims.values()
            if statement.kind is StatementKind.FAILED
        ]
        return claims[: self._settings.quorum_count]

    def expire(self, now: float) -> None:
        """Mark members failed whose suspicion has timed out."""
        end = self.next_end()
        if end is None or now < end:
            return
        for member in self.members.suspects:
            ends = self._timeout_of(member)
            if ends is not None and ends <= now:
                self._declare_failed(member, now)
        self._recompute_deadline()

    def next_end(self) -> float | None:
        """Return when `expire` is next due."""
        if self._deadline_live_count != self.members.live_count:
            self._recompute_deadline()
        return self._end_seconds

    def restart_after_pause(self, now: float) -> None:
        """Restart suspicion timers and discard local evidence after a local pause."""
        for member in self.members.suspects:
            if member.suspicion is not None:
                member.suspicion.began_seconds = now
                member.suspicion.accusers.pop(self._own.node_id, None)
                if member.suspicion.refused_seconds is not None:
                    member.suspicion.refused_seconds = now
        self._recompute_deadline()

    def clear(self, member: Member) -> None:
        """Clear the suspicion and claims against a member."""
        for accuser in member.claims:
            self._outbox.broadcasts.drop(
                broadcast_key(StatementKind.SUSPECT, accuser, member.node_id)
            )
        member.claims.clear()
        member.suspicion = None

    def pop_early_claims(self, node_id: NodeId) -> list[Statement]:
        """Pop buffered FAILED claims by or about a newly known member."""
        keys = [key for key in self._early_claims if node_id in key]
        return [self._early_claims.pop(key) for key in keys]

    def _buffer_early_claim(self, statement: Statement, claim: Claim) -> None:
        # With reordering, a joining node can receive a claim before its subject's record.
        if statement.kind is StatementKind.FAILED and len(self._early_claims) < _EARLY_MAX:
            self._early_claims[statement.signer, claim.subject] = statement

    def _collect_failure_claim(
        self, statement: Statement, claim: Claim, member: Member, is_genuine: Callable[[], bool]
    ) -> None:
        """Collect up to a quorum of FAILED claims for nodes that join later."""
        suspicion = member.suspicion
        if suspicion is None or statement.kind is not StatementKind.FAILED:
            return
        is_wanted = len(suspicion.declared_failed) < self._settings.quorum_count
        if not is_wanted or claim.subject_version != member.version:
            return
        if statement.signer in suspicion.declared_failed or not is_genuine():
            return
        suspicion.declared_failed[statement.signer] = None
        member.claims[statement.signer] = statement
        self._outbox.broadcast(statement, BroadcastPriority.CLAIM, claim.subject)

    def _accuses_most(self, accuser: Member) -> bool:
        """Whether a member accuses so many others that it is probably partitioned itself."""
        suspects = self.members.suspects
        accused = sum(
            member.suspicion is not None and accuser.node_id in member.suspicion.accusers
            for member in suspects
        )
        return accused > _ACCUSED_FEW and 2 * accused > self.members.live_count

    def _had_contact(self, member: Member, now: float) -> bool:
        """Whether the member responded too recently to be failed on its peers' claims alone."""
        last_contact_seconds = member.last_contact_seconds
        return (
            last_contact_seconds is not None
            and now - last_contact_seconds < self._settings.suspicion_min_seconds
        )

    def _suspect(self, member: Member, started_at: float, reason: str, now: float) -> Suspicion:
        if member.suspicion is None:
            member.suspicion = Suspicion(version=member.version, began_seconds=started_at)
            member.flaps.add(now, self._settings.flap_half_life_seconds)
            self._change(member, MemberState.SUSPECT, reason, now)
        return member.suspicion

    def _broadcast_claim(self, kind: StatementKind, member: Member, evidence: Evidence) -> None:
        claim = Claim(subject=member.node_id, subject_version=member.version, evidence=evidence)
        statement = self._own.accuse(kind, claim)
        member.claims[self._own.node_id] = statement
        self._outbox.broadcast(statement, BroadcastPriority.CLAIM, member.node_id)

    def _change(self, member: Member, after: MemberState, reason: str, now: float) -> None:
        self._outbox.emit(self.members.change(member, after, reason, now))

    def _recompute_deadline(self) -> None:
        self._deadline_live_count = self.members.live_count
        ends = [self._timeout_of(member) for member in self.members.suspects]
        self._end_seconds = min((end for end in ends if end is not None), default=None)

    def _advance_deadline(self, member: Member) -> None:
        ends = self._timeout_of(member)
        if ends is not None and (self._end_seconds is None or ends < self._end_seconds):
            self._end_seconds = ends

    def _timeout_of(self, member: Member) -> float | None:
        if member.suspicion is None:
            return None
        return ends_seconds(
            member.suspicion,
            self._settings,
            own_id=self._own.node_id,
            others_count=self.members.live_count,
            last_contact_seconds=member.last_contact_seconds,
        )

    def _declare_failed(self, member: Member, now: float) -> None:
        suspicion = member.suspicion
        if suspicion is None:
            return
        is_refused = suspicion.is_refused(others_count=self.members.live_count)
        evidence = Evidence.REFUSED if is_refused else Evidence.SILENCE
        cause = "connection refused" if evidence is Evidence.REFUSED else "no response"
        count = len(suspicion.accusers)
        reason = f"{cause}; reported by {count} {'node' if count == 1 else 'nodes'}"
        if len(suspicion.declared_failed) < self._settings.quorum_count:
            suspicion.declared_failed[self._own.node_id] = None
            self._broadcast_claim(StatementKind.FAILED, member, evidence)
        self._change(member, MemberState.FAILED, reason, now)


def _is_counted(statement: Statement, claim: Claim, member: Member) -> bool:
    """Whether a claim adds nothing to the evidence that its signer has already given."""
    suspicion = member.suspicion
    if suspicion is None:
        return False
    if statement.kind is StatementKind.FAILED:
        return statement.signer in suspicion.declared_failed
    evidence = suspicion.accusers.get(statement.signer)
    return evidence is not None and evidence >= claim.evidence

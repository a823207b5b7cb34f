"""Derives cluster membership from the known records, independently of arrival order.

1. A node is a member if it has a valid chain, a valid admission with that chain's invite, and no
  revocation or removal. An invite holder can sign further chains for its key, so the chain that the
  node advertises in gossip takes precedence, then the newest.
2. An admission needs the chains of its subject and signer, so a node's records always travel with
  those of its admitters, up to a founder.
3. Records are never discarded, so an excluded node cannot be admitted as new. Only temporary limits
  are (`cluster.identity.limit_records`).
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import field

from cluster.base.ids import NodeId, NodeName
from cluster.base.signatures import CachingVerifier, Signer, Verifier
from cluster.base.structs import dataclass
from cluster.gossip.members import MemberIdentity
from cluster.identity.admission import AdmissionRecord, SignedAdmission, sign_admissions
from cluster.identity.admission_rules import AdmissionResults, evaluate_admissions
from cluster.identity.batch_admission import (
    batch_by_distinct_key,
    decide_admissions,
    record_admission,
)
from cluster.identity.certificate_selection import valid_identities
from cluster.identity.chains import NodeIdentity, TrustedAuthority
from cluster.identity.limit_log import LimitLog, read_limit_log
from cluster.identity.operator_log import (
    CertificateReader,
    OperatorLog,
    _extend_log,
    read_log,
)
from cluster.identity.operator_records import SignedRecord
from cluster.identity.refusals import ValidationFailure
from cluster.identity.validity import Revocations
from cluster.membership.admission_store import AdmissionStore
from cluster.membership.certificate_store import CertificateStore, ChainValidator, ValidatedChain
from cluster.membership.record_store import RecordStore
from cluster.membership.records import Chain, MembershipRecord, encode_membership_record
from cluster.membership.roster_delta import EMPTY_DELTA, RosterDelta, to_member_identity

_LOST = "its admission is no longer valid; an operator can approve it"
"""Applies to the later nodes when both sides of a partition together exceed an invite's uses."""


@dataclass(slots=True)
class _Change:
    records: list[MembershipRecord] = field(default_factory=list)
    accepted: tuple[SignedRecord, ...] = ()
    """The operator records that have become valid or pending."""


class Roster:
    """Stores membership records and tracks which nodes are admitted."""

    def __init__(
        self,
        *,
        authority: TrustedAuthority,
        own: NodeIdentity,
        signer: Signer,
        verifier: Verifier,
        judge_chain: ChainValidator,
        read_certificate: CertificateReader,
    ) -> None:
        self._authority = authority
        self._own = own
        self._signer = signer
        self._verifier = CachingVerifier(verifier)
        self._validate_chain = judge_chain
        self._read_certificate = read_certificate
        self._record_store = RecordStore()
        self._certificate_store = CertificateStore(judge_chain)
        self._chains = self._certificate_store.by_node
        self._admissions = AdmissionStore(
            cluster_id=authority.cluster_id,
            chains=self._chains,
            dossiers=self._record_store,
            verifier=self._verifier,
        )
        self._records: dict[bytes, SignedRecord] = {}
        """By hash. Their signatures are verified."""
        self._standing: dict[NodeId, tuple[ValidatedChain, ...]] = {}
        """Each member's valid chains, newest first."""
        self._out: dict[NodeId, str] = {}
        self._alarmed: dict[str, None] = {}
        self._weighed: tuple[object, ...] = ()
        """Inputs of the last admission evaluation."""
        self._compared = AdmissionResults(), Revocations()
        """Inputs of the last `_compare`, beside the nodes with new chains."""
        self._new_chains: set[NodeId] = set()
        self._shared_names: tuple[object, Mapping[NodeName, tuple[NodeId, ...]]] = None, {}
        self.log = OperatorLog()
        self.limit_log = LimitLog()
        self.settlement = AdmissionResults()
        self.chain_named_by: Callable[[NodeId], bytes] = lambda _node_id: b""
        """Returns the chain hash that a node advertises in gossip."""

    def identity_of(self, node_id: NodeId) -> NodeIdentity | None:
        """Return a member's identity, or None for a non-member."""
        valid = self._standing.get(node_id)
        return None if valid is None else self._choose(node_id, valid)

    def identity_by(self, chain: Chain) -> NodeIdentity | None:
        """Return the identity if this is any valid chain of a member."""
        identity = self._certificate_store.identity_by(chain)
        if identity is None or identity.node_id not in self._standing:
            return None
        valid, _ = self._standing_of(identity.node_id)
        return identity if any(node_identity == identity for _, node_identity in valid) else None

    def identities(self) -> Mapping[NodeId, NodeIdentity]:
        """Return the identities of all members."""
        return {node_id: self._choose(node_id, held) for node_id, held in self._standing.items()}

    @property
    def member_ids(self) -> Collection[NodeId]:
        """The IDs of all members."""
        return self._standing.keys()

    def shared_names(self) -> Mapping[NodeName, tuple[NodeId, ...]]:
        """Return the names that several keys use."""
        inputs = self.settlement, self.log.forgotten
        if self._shared_names[0] != inputs:
            self._shared_names = inputs, self.settlement.shared_names(self.log.forgotten)
        return self._shared_names[1]

    def waiting(self) -> tuple[NodeIdentity, ...]:
        """Return nodes awaiting operator approval."""
        return tuple(
            identity
            for node_id, chains in self._chains.items()
            if node_id not in self._standing and node_id not in self._out
            for _, identity in chains.values()
            if identity.rights.terms.needs_approval
        )

    def name_of(self, node_id: NodeId) -> str | None:
        """Return the name in a stored certificate of a node, which may be a former member."""
        return next((one.name for _, one in self._chains.get(node_id, {}).values()), None)

    def withdrawals(self) -> Mapping[NodeId, str]:
        """Return excluded nodes and the reasons."""
        return dict(self._out)

    def standing_alarms(self) -> tuple[str, ...]:
        """Return alerts for unresolved log forks and rejected admissions."""
        forks = (fork.line for fork in self.log.open_forks)
        flagged = (admission.refused.line for admission in self.settlement.flagged)
        return tuple(dict.fromkeys((*forks, *flagged)))

    @property
    def is_own_in(self) -> bool:
        """Whether the local node is known to be admitted."""
        return self._own.node_id in self._standing

    @property
    def is_own_accepted(self) -> bool:
        """Whether the current local certificate is admitted; False just after a renewal."""
        node_id = self._own.node_id
        valid = self._standing_of(node_id)[0] if node_id in self._chains else ()
        return any(identity == self._own for _, identity in valid)

    def may_come(self, chain: Chain, *, now_unix_seconds: int) -> bool:
        """Whether this chain qualifies for a new admission. Raises `Malformed` if unparsable."""
        result = self._validate_chain(chain)
        if isinstance(result, ValidationFailure) or self.identity_by(chain) is not None:
            return False
        return bool(self._decide([result], now_unix_seconds)[0])

    def validate_record(self, record: SignedRecord) -> ValidationFailure | None:
        """Validate an operator record against the log; return None if valid."""
        if record.is_detached:
            return self._read_limits((record,)).refused.get(record.hash)
        log = self._extend([record]) or self._read_with(record)
        return next(
            (
                failure
                for signed_record, failure in log.refused
                if signed_record.hash == record.hash
            ),
            None,
        )

    def introductions(self) -> tuple[MemberIdentity, ...]:
        """Return the gossip identities of all members."""
        return tuple(to_member_identity(valid[0][1]) for valid in self._standing.values())

    def marks(self) -> tuple[bytes, ...]:
        """Return the fingerprints of all stored records."""
        return self._record_store.marks()

    @property
    def record_store(self) -> RecordStore:
        """The store of encoded records."""
        return self._record_store

    def give(
        self, node_ids: Iterable[NodeId], marks: Iterable[bytes] = (), digests: Sequence[bytes] = ()
    ) -> tuple[bytes, ...]:
        """Return records not in `marks` for these nodes, or for all nodes if none is given.

        Operator records always come first, because they may contain revocations.
        """
        has = tuple(marks)
        return (*self.give_records(has, digests), *self._record_store.about(node_ids, has))

    def give_records(
        self, marks: Iterable[bytes] = (), digests: Sequence[bytes] = ()
    ) -> tuple[bytes, ...]:
        """Return operator records not in `marks`. Excluded nodes may receive these too."""
        return self._record_store.records(marks, digests)

    def local_records(self) -> tuple[bytes, ...]:
        """Return the local node's records, followed by those of its admitters."""
        return self._record_store.about((self._own.node_id,))

    def learn(
        self, papers: Iterable[MembershipRecord], *, are_welcome: bool = False
    ) -> RosterDelta:
        """Merge membership records and return the changes.

        `are_welcome` exempts nodes about to be admitted from the limit on unadmitted nodes.
        """
        change = _Change()
        encoded = {encode_membership_record(record): record for record in papers}
        new = {key: record for key, record in encoded.items() if not self._record_store.has(key)}
        # Store chains first, because admissions depend on them.
        admissions = {k: record for k, record in new.items() if isinstance(record, SignedAdmission)}
        for key, paper in new.items():
            if isinstance(paper, Chain) and self._take_chain(
                paper, key, admissions.values(), is_welcome=are_welcome
            ):
                change.records.append(paper)
        for key, admission in admissions.items():
            if self._admissions.take(admission, key):
                change.records.append(admission)
        change.records.extend(self._admissions.take_waiting())
        signed = [record for record in new.values() if isinstance(record, SignedRecord)]
        records = self._update_log([record for record in signed if not record.is_detached], change)
        change.records.extend(records)
        delta = self._conclude(change)
        detached = [record for record in signed if record.is_detached]
        if (detached or records) and (taken := self._take_limits(detached)):
            delta = delta.joined(RosterDelta(papers=taken, records=taken))
        return delta

    def welcome(
        self, chains: Iterable[Chain], *, now_unix_seconds: int
    ) -> tuple[RosterDelta, dict[Chain, ValidationFailure]]:
        """Admit eligible nodes with a batch signature; return the changes and rejections.

        Raises:
            Malformed: a chain cannot be parsed.
        """
        results = {
            chain: self._validate_chain(chain)
            for chain in chains
            if self.identity_by(chain) is None
        }
        refused = {
            chain: who for chain, who in results.items() if isinstance(who, ValidationFailure)
        }
        able = {
            chain: who for chain, who in results.items() if not isinstance(who, ValidationFailure)
        }
        delta = EMPTY_DELTA
        for together in batch_by_distinct_key(able):
            records, unwelcome = self._decide(together.values(), now_unix_seconds)
            outside = {chain: unwelcome[who] for chain, who in together.items() if who in unwelcome}
            refused |= outside
            delta = delta.joined(self.learn(outside))
            welcome = [chain for chain in together if chain not in outside]
            delta = delta.joined(self.learn(welcome, are_welcome=True))
            delta = delta.joined(self.learn(sign_admissions(records, self._signer)))
        return delta, refused

    def found(self, *, now_unix_seconds: int) -> RosterDelta:
        """Self-admit if the local node holds a founding invite."""
        if self.is_own_in or not self._own.rights.terms.may_found:
            return EMPTY_DELTA
        record = record_admission(
            self._own, 1, admitted_by=self._own.node_id, now_unix_seconds=now_unix_seconds
        )
        return self.learn(sign_admissions([record], self._signer))

    def _decide(
        self, newcomers: Iterable[NodeIdentity], now_unix_seconds: int
    ) -> tuple[list[AdmissionRecord], dict[NodeIdentity, ValidationFailure]]:
        return decide_admissions(
            newcomers,
            self.settlement,
            self.log,
            admitted_by=self._own.node_id,
            now_unix_seconds=now_unix_seconds,
        )

    def _take_chain(
        self,
        chain: Chain,
        encoded: bytes,
        beside: Collection[SignedAdmission],
        *,
        is_welcome: bool,
    ) -> bool:
        """Store a valid chain within the limits; `beside` has the accompanying admissions."""
        identity = self._certificate_store.take(
            chain,
            known_as=self.identity_of,
            is_vouched=lambda who: (
                is_welcome
                or any(
                    admission.record.admitted_by in self._standing
                    and self._admissions.vouches(admission, who)
                    for admission in beside
                )
            ),
        )
        if identity is not None:
            self._new_chains.add(identity.node_id)
            self._record_store.keep_chain(identity.node_id, encoded)
        return identity is not None

    def _update_log(self, records: list[SignedRecord], change: _Change) -> list[SignedRecord]:
        """Store and evaluate operator records; return the stored ones."""
        if not records:
            return []
        if extended := self._extend(records):
            self.log, change.accepted = extended, tuple(records)
            for record in records:
                self._store(record)
            return records
        if taken := self._take_records(records):
            known = {record.hash for record in (*self.log.records, *self.log.waiting)}
            self.log = self._read_with()
            both = (*self.log.records, *self.log.waiting)
            change.accepted = tuple(record for record in both if record.hash not in known)
        return taken

    def _take_records(self, records: Sequence[SignedRecord]) -> list[SignedRecord]:
        """Store valid, pending and linking records. Rejected records may be retried."""
        taken: list[SignedRecord] = []
        while records:  # again only for other signatures of the same content
            fresh: dict[bytes, SignedRecord] = {}
            copies = []
            for record in records:
                held = self._records.get(record.hash)
                is_new = held is None or record.signature < held.signature
                if is_new and fresh.setdefault(record.hash, record) is not record:
                    copies.append(record)
            dropped = self._read_with(*fresh.values()).dropped if fresh else ()
            for record in fresh.values():
                if record.hash not in dropped:
                    self._store(record)
                    taken.append(record)
            records = copies
        return taken

    def _store(self, record: SignedRecord) -> None:
        self._records[record.hash] = record
        self._record_store.keep_record(encode_membership_record(record), record.record.sequence)

    def _take_limits(self, records: Sequence[SignedRecord]) -> tuple[SignedRecord, ...]:
        """Store and return the valid new limit records. Discard displaced and revoked ones."""
        before = set(self.limit_log.records)
        self.limit_log = self._read_limits(records)
        for record in before.difference(self.limit_log.records):
            self._record_store.discard_record(encode_membership_record(record))
        taken = tuple(record for record in self.limit_log.records if record not in before)
        for record in taken:
            self._record_store.keep_record(encode_membership_record(record))
        return taken

    def _read_limits(self, new: Sequence[SignedRecord]) -> LimitLog:
        records = (*self.limit_log.records, *new)
        return read_limit_log(records, self._authority, self.log.operators, self._verifier)

    def _extend(self, records: Sequence[SignedRecord]) -> OperatorLog | None:
        return _extend_log(self.log, records, self._authority, self._verifier)

    def _read_with(self, *records: SignedRecord) -> OperatorLog:
        # Replace any stored copy, so that the new signature is the one verified.
        return read_log(
            (self._records | {record.hash: record for record in records}).values(),
            self._authority,
            verifier=self._verifier,
            read_certificate=self._read_certificate,
            verified=self._records.values(),
        )

    def _conclude(self, change: _Change) -> RosterDelta:
        if not change.records:
            return EMPTY_DELTA
        self._settle()
        introduced, readmitted, excluded = self._compare()
        return RosterDelta(
            introduced=introduced,
            readmitted=readmitted,
            excluded=excluded,
            papers=tuple(change.records),
            records=change.accepted,
            alarms=self._new_alarms(),
        )

    def _settle(self) -> None:
        made_of = (self._admissions.all(), len(self._certificate_store.invites), self.log.approved)
        if made_of != self._weighed:
            self._weighed = made_of
            self.settlement = evaluate_admissions(
                made_of[0], invites=self._certificate_store.invites, approved=self.log.approved
            )

    def _compare(
        self,
    ) -> tuple[
        tuple[MemberIdentity, ...], tuple[MemberIdentity, ...], tuple[tuple[NodeId, str], ...]
    ]:
        changed = self._changed_nodes()
        before = self._standing
        was_out = self._out
        self._standing = {}
        self._out = {}
        introduced: list[MemberIdentity] = []
        readmitted: list[MemberIdentity] = []
        excluded: list[tuple[NodeId, str]] = []
        for node_id in self._chains:
            if node_id in before and node_id not in changed:
                self._standing[node_id] = before[node_id]
                continue
            valid, reason = self._standing_of(node_id)
            was_in = node_id in before or was_out.get(node_id) == _LOST
            if not valid and reason is None and was_in and node_id != self._own.node_id:
                reason = _LOST
            if valid:
                self._standing[node_id] = valid
                (_, identity) = valid[0]
                if node_id in was_out:
                    readmitted.append(to_member_identity(identity))
                elif node_id not in before or before[node_id][0][1] != identity:
                    introduced.append(to_member_identity(identity))
            elif reason is not None:
                self._out[node_id] = reason
                if node_id not in was_out:
                    excluded.append((node_id, reason))
        for node_id in sorted(self.log.revocations.node_ids - self._chains.keys()):
            self._out[node_id] = "revoked by an operator"
            if node_id not in was_out:
                excluded.append((node_id, self._out[node_id]))
        self._certificate_store.count_strangers(self._standing.keys())
        return tuple(introduced), tuple(readmitted), tuple(excluded)

    def _changed_nodes(self) -> Collection[NodeId]:
        """Return the nodes whose valid chains may have changed since the last call."""
        (old, revocations) = self._compared
        new = self.settlement
        changed = self._new_chains
        self._new_chains = set()
        self._compared = new, self.log.revocations
        if revocations != self.log.revocations:
            return self._chains
        if new is not old:
            changed.update(node_id for node_id, _ in new.pairs ^ old.pairs)
            changed.update(
                key for key, one in new.by_node.items() if old.by_node.get(key) is not one
            )
        return changed

    def _standing_of(self, node_id: NodeId) -> tuple[tuple[ValidatedChain, ...], str | None]:
        """Return a node's valid chains, and any revocation reason if there are none."""
        held = [entry for _, entry in sorted(self._chains[node_id].items())]
        valid, reason = valid_identities(
            (identity for _, identity in held), self.log.revocations, self.settlement
        )
        return tuple(entry for who in valid for entry in held if entry[1] is who), reason

    def _choose(self, node_id: NodeId, valid: Sequence[ValidatedChain]) -> NodeIdentity:
        """Prefer the chain that the node advertises (rule 1)."""
        if len(valid) > 1:
            named = self.chain_named_by(node_id)
            for chain, identity in valid:
                if identity == self._own or chain.hash == named:
                    return identity
        return valid[0][1]

    def _new_alarms(self) -> tuple[str, ...]:
        new = tuple(line for line in self.standing_alarms() if line not in self._alarmed)
        self._alarmed.update(dict.fromkeys(new))
        return new

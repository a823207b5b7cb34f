"""Derives cluster membership from the known records, independently of arrival order.

There are three kinds of record. A *chain* is a node's certificate with that of the *invite* which
signed it. An *admission* is a member's signed statement that it accepts a new node; a *founder*,
the cluster's first node, admits itself. *Operator records* are signed commands, which can approve,
remove or revoke a node. The rules are:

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
from typing import NamedTuple

from cluster.base.ids import NodeId, NodeName
from cluster.base.signatures import CachingVerifier, Signer, Verifier
from cluster.base.structs import dataclass
from cluster.gossip.member_identity import MemberIdentity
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
    extend_log,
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

_ADMISSION_LOST = "its admission is no longer valid; an operator can approve it"
"""Applies to the later nodes when both sides of a partition together exceed an invite's uses."""


@dataclass(slots=True)
class _Change:
    """What one merge has added."""

    records: list[MembershipRecord] = field(default_factory=list)
    accepted: tuple[SignedRecord, ...] = ()
    """The operator records that have become valid or pending."""


class _MemberChanges(NamedTuple):
    introduced: tuple[MemberIdentity, ...]
    readmitted: tuple[MemberIdentity, ...]
    excluded: tuple[tuple[NodeId, str], ...]


class Roster:
    """Stores membership records and tracks which nodes are admitted.

    Every record enters through `learn`. Chains go to `CertificateStore`, admissions to
    `AdmissionStore`, and operator records into `log` or `limit_log`. `RecordStore` keeps the
    encoded form of all of them, to answer syncs. After a change, the admissions are evaluated
    again, the members are recomputed, and the difference is returned as a `RosterDelta`.
    """

    def __init__(
        self,
        *,
        authority: TrustedAuthority,
        own: NodeIdentity,
        signer: Signer,
        verifier: Verifier,
        validate_chain: ChainValidator,
        read_certificate: CertificateReader,
    ) -> None:
        self._authority = authority
        self._own = own
        self._signer = signer
        self._verifier = CachingVerifier(verifier)
        self._validate_chain = validate_chain
        self._read_certificate = read_certificate
        self._record_store = RecordStore()
        self._certificate_store = CertificateStore(validate_chain)
        self._chains = self._certificate_store.by_node
        self._admissions = AdmissionStore(
            cluster_id=authority.cluster_id,
            chains=self._chains,
            record_store=self._record_store,
            verifier=self._verifier,
        )
        self._records: dict[bytes, SignedRecord] = {}
        """By hash. Their signatures are verified."""
        self._members: dict[NodeId, tuple[ValidatedChain, ...]] = {}
        """Each member's valid chains, newest first."""
        self._excluded: dict[NodeId, str] = {}
        """Why each excluded node is excluded."""
        self._alarmed: dict[str, None] = {}
        self._admission_inputs: tuple[object, ...] = ()
        """Inputs of the last admission evaluation."""
        # What `_update_members` last saw, and the nodes that have gained a chain since.
        self._last_results = AdmissionResults()
        self._last_revocations = Revocations()
        self._new_chains: set[NodeId] = set()
        self._shared_names: Mapping[NodeName, tuple[NodeId, ...]] = {}
        self._shared_names_inputs: object = None
        self.log = OperatorLog()
        self.limit_log = LimitLog()
        self.admission_results = AdmissionResults()
        self.advertised_chain_hash: Callable[[NodeId], bytes] = lambda _node_id: b""
        """Returns the chain hash that a node advertises in gossip."""

    def identity_of(self, node_id: NodeId) -> NodeIdentity | None:
        """Return a member's identity, or None for a non-member."""
        valid = self._members.get(node_id)
        return None if valid is None else self._preferred_identity(node_id, valid)

    def identity_by(self, chain: Chain) -> NodeIdentity | None:
        """Return the identity if this is any valid chain of a member."""
        identity = self._certificate_store.identity_by(chain)
        if identity is None or identity.node_id not in self._members:
            return None
        valid, _ = self._valid_chains_of(identity.node_id)
        return identity if any(node_identity == identity for _, node_identity in valid) else None

    def identities(self) -> Mapping[NodeId, NodeIdentity]:
        """Return the identities of all members."""
        return {
            node_id: self._preferred_identity(node_id, chains)
            for node_id, chains in self._members.items()
        }

    @property
    def member_ids(self) -> Collection[NodeId]:
        """The IDs of all members."""
        return self._members.keys()

    def shared_names(self) -> Mapping[NodeName, tuple[NodeId, ...]]:
        """Return the names that several keys use."""
        inputs = (self.admission_results, self.log.forgotten)
        if self._shared_names_inputs != inputs:
            self._shared_names = self.admission_results.shared_names(self.log.forgotten)
            self._shared_names_inputs = inputs
        return self._shared_names

    def waiting(self) -> tuple[NodeIdentity, ...]:
        """Return nodes awaiting operator approval."""
        return tuple(
            identity
            for node_id, chains in self._chains.items()
            if node_id not in self._members and node_id not in self._excluded
            for _, identity in chains.values()
            if identity.rights.terms.needs_approval
        )

    def name_of(self, node_id: NodeId) -> str | None:
        """Return the name in a stored certificate of a node, which may be a former member."""
        return next((identity.name for _, identity in self._chains.get(node_id, {}).values()), None)

    def withdrawals(self) -> Mapping[NodeId, str]:
        """Return excluded nodes and the reasons."""
        return dict(self._excluded)

    def active_alarms(self) -> tuple[str, ...]:
        """Return alerts for unresolved log forks and rejected admissions."""
        forks = (fork.line for fork in self.log.open_forks)
        flagged = (admission.refused.line for admission in self.admission_results.flagged)
        return tuple(dict.fromkeys((*forks, *flagged)))

    @property
    def is_local_node_admitted(self) -> bool:
        """Whether the local node is known to be admitted."""
        return self._own.node_id in self._members

    @property
    def is_own_accepted(self) -> bool:
        """Whether the current local certificate is admitted; False just after a renewal."""
        node_id = self._own.node_id
        if node_id not in self._chains:
            return False
        valid, _ = self._valid_chains_of(node_id)
        return any(identity == self._own for _, identity in valid)

    def is_admissible(self, chain: Chain, *, now_unix_seconds: int) -> bool:
        """Whether this chain qualifies for a new admission. Raises `Malformed` if unparsable."""
        result = self._validate_chain(chain)
        if isinstance(result, ValidationFailure) or self.identity_by(chain) is not None:
            return False
        admissions, _ = self._decide([result], now_unix_seconds)
        return bool(admissions)

    def validate_record(self, record: SignedRecord) -> ValidationFailure | None:
        """Validate an operator record against the log; return None if valid."""
        if record.is_detached:
            return self._read_limits((record,)).refused.get(record.hash)
        log = self._extend([record]) or self._read_with(record)
        for refused_record, failure in log.refused:
            if refused_record.hash == record.hash:
                return failure
        return None

    def member_identities(self) -> tuple[MemberIdentity, ...]:
        """Return the gossip identities of all members."""
        return tuple(
            to_member_identity(_newest_identity(valid)) for valid in self._members.values()
        )

    def marks(self) -> tuple[bytes, ...]:
        """Return the fingerprints of all stored records."""
        return self._record_store.marks()

    @property
    def record_store(self) -> RecordStore:
        """The store of encoded records."""
        return self._record_store

    def records_for(
        self, node_ids: Iterable[NodeId], marks: Iterable[bytes] = (), digests: Sequence[bytes] = ()
    ) -> tuple[bytes, ...]:
        """Return records not in `marks` for these nodes, or for all nodes if none is given.

        Operator records always come first, because they may contain revocations.
        """
        peer_marks = tuple(marks)
        return (
            *self.operator_records(peer_marks, digests),
            *self._record_store.about(node_ids, peer_marks),
        )

    def operator_records(
        self, marks: Iterable[bytes] = (), digests: Sequence[bytes] = ()
    ) -> tuple[bytes, ...]:
        """Return operator records not in `marks`. Excluded nodes may receive these too."""
        return self._record_store.records(marks, digests)

    def local_records(self) -> tuple[bytes, ...]:
        """Return the local node's records, followed by those of its admitters."""
        return self._record_store.about((self._own.node_id,))

    def learn(
        self, records: Iterable[MembershipRecord], *, are_welcome: bool = False
    ) -> RosterDelta:
        """Merge membership records and return the changes.

        `are_welcome` exempts nodes about to be admitted from the limit on unadmitted nodes.
        """
        change = _Change()
        by_encoding = {encode_membership_record(record): record for record in records}
        new = {
            encoded: record
            for encoded, record in by_encoding.items()
            if not self._record_store.has(encoded)
        }
        admissions = {
            encoded: record
            for encoded, record in new.items()
            if isinstance(record, SignedAdmission)
        }

        # Store chains first, because admissions depend on them.
        for encoded, record in new.items():
            if isinstance(record, Chain) and self._store_chain(
                record, encoded, admissions.values(), is_welcome=are_welcome
            ):
                change.records.append(record)
        for encoded, admission in admissions.items():
            if self._admissions.add(admission, encoded):
                change.records.append(admission)
        change.records.extend(self._admissions.retry_waiting())

        signed = [record for record in new.values() if isinstance(record, SignedRecord)]
        logged = self._update_log([record for record in signed if not record.is_detached], change)
        change.records.extend(logged)
        delta = self._delta_of(change)

        # A logged record can add or revoke the key that signed a limit.
        detached = [record for record in signed if record.is_detached]
        if (detached or logged) and (limits := self._store_limits(detached)):
            delta = delta.joined(RosterDelta(membership_records=limits, records=limits))
        return delta

    def admit(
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
        refused: dict[Chain, ValidationFailure] = {}
        valid: dict[Chain, NodeIdentity] = {}
        for chain, result in results.items():
            if isinstance(result, ValidationFailure):
                refused[chain] = result
            else:
                valid[chain] = result

        delta = EMPTY_DELTA
        for batch in batch_by_distinct_key(valid):
            records, failures = self._decide(batch.values(), now_unix_seconds)
            rejected = {
                chain: failures[identity]
                for chain, identity in batch.items()
                if identity in failures
            }
            refused |= rejected
            # A rejected node's chain is stored too, so that an operator can approve the node.
            delta = delta.joined(self.learn(rejected))
            accepted = [chain for chain in batch if chain not in rejected]
            delta = delta.joined(self.learn(accepted, are_welcome=True))
            delta = delta.joined(self.learn(sign_admissions(records, self._signer)))
        return delta, refused

    def admit_founder(self, *, now_unix_seconds: int) -> RosterDelta:
        """Self-admit if the local node holds a founding invite."""
        if self.is_local_node_admitted or not self._own.rights.terms.may_found:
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
            self.admission_results,
            self.log,
            admitted_by=self._own.node_id,
            now_unix_seconds=now_unix_seconds,
        )

    def _store_chain(
        self,
        chain: Chain,
        encoded: bytes,
        admissions: Collection[SignedAdmission],
        *,
        is_welcome: bool,
    ) -> bool:
        """Store a valid chain within the limits. `admissions` arrived together with it."""

        def is_vouched(subject: NodeIdentity) -> bool:
            return is_welcome or any(
                admission.record.admitted_by in self._members
                and self._admissions.vouches(admission, subject)
                for admission in admissions
            )

        identity = self._certificate_store.add(
            chain, known_as=self.identity_of, is_vouched=is_vouched
        )
        if identity is not None:
            self._new_chains.add(identity.node_id)
            self._record_store.add_chain(identity.node_id, encoded)
        return identity is not None

    def _update_log(self, records: list[SignedRecord], change: _Change) -> list[SignedRecord]:
        """Store and evaluate operator records; return the stored ones."""
        if not records:
            return []
        if extended := self._extend(records):
            self.log = extended
            change.accepted = tuple(records)
            for record in records:
                self._store(record)
            return records
        if stored := self._store_valid_records(records):
            known = {record.hash for record in (*self.log.records, *self.log.waiting)}
            self.log = self._read_with()
            current = (*self.log.records, *self.log.waiting)
            change.accepted = tuple(record for record in current if record.hash not in known)
        return stored

    def _store_valid_records(self, records: Sequence[SignedRecord]) -> list[SignedRecord]:
        """Store valid, pending and linking records. Rejected records may be retried."""
        stored: list[SignedRecord] = []
        while records:  # again only for other signatures of the same content
            fresh: dict[bytes, SignedRecord] = {}
            copies = []
            for record in records:
                existing = self._records.get(record.hash)
                is_new = existing is None or record.signature < existing.signature
                if not is_new:
                    continue
                if fresh.setdefault(record.hash, record) is not record:
                    copies.append(record)
            dropped = self._read_with(*fresh.values()).dropped if fresh else ()
            for record in fresh.values():
                if record.hash not in dropped:
                    self._store(record)
                    stored.append(record)
            records = copies
        return stored

    def _store(self, record: SignedRecord) -> None:
        self._records[record.hash] = record
        self._record_store.add_record(encode_membership_record(record), record.record.sequence)

    def _store_limits(self, records: Sequence[SignedRecord]) -> tuple[SignedRecord, ...]:
        """Store and return the valid new limit records. Discard displaced and revoked ones."""
        before = set(self.limit_log.records)
        self.limit_log = self._read_limits(records)
        for record in before.difference(self.limit_log.records):
            self._record_store.discard_record(encode_membership_record(record))
        added = tuple(record for record in self.limit_log.records if record not in before)
        for record in added:
            self._record_store.add_record(encode_membership_record(record))
        return added

    def _read_limits(self, new: Sequence[SignedRecord]) -> LimitLog:
        records = (*self.limit_log.records, *new)
        return read_limit_log(records, self._authority, self.log.operators, self._verifier)

    def _extend(self, records: Sequence[SignedRecord]) -> OperatorLog | None:
        return extend_log(self.log, records, self._authority, self._verifier)

    def _read_with(self, *records: SignedRecord) -> OperatorLog:
        # Replace any stored copy, so that the new signature is the one verified.
        return read_log(
            (self._records | {record.hash: record for record in records}).values(),
            self._authority,
            verifier=self._verifier,
            read_certificate=self._read_certificate,
            verified=self._records.values(),
        )

    def _delta_of(self, change: _Change) -> RosterDelta:
        if not change.records:
            return EMPTY_DELTA
        self._evaluate_admissions()
        members = self._update_members()
        return RosterDelta(
            introduced=members.introduced,
            readmitted=members.readmitted,
            excluded=members.excluded,
            membership_records=tuple(change.records),
            records=change.accepted,
            alarms=self._new_alarms(),
        )

    def _evaluate_admissions(self) -> None:
        admissions = self._admissions.all()
        invites = self._certificate_store.invites
        inputs = (admissions, len(invites), self.log.approved)
        if inputs != self._admission_inputs:
            self._admission_inputs = inputs
            self.admission_results = evaluate_admissions(
                admissions, invites=invites, approved=self.log.approved
            )

    def _update_members(self) -> _MemberChanges:
        """Recompute the members and the excluded nodes, and return how they have changed."""
        changed = self._changed_nodes()
        old_members = self._members
        old_excluded = self._excluded
        self._members = {}
        self._excluded = {}
        introduced: list[MemberIdentity] = []
        readmitted: list[MemberIdentity] = []
        excluded: list[tuple[NodeId, str]] = []

        for node_id in self._chains:
            if node_id in old_members and node_id not in changed:
                self._members[node_id] = old_members[node_id]
                continue

            # A former member that is left without a valid chain is excluded, even if no rule gives
            # a reason. Otherwise it would silently disappear.
            valid_chains, reason = self._valid_chains_of(node_id)
            was_member = node_id in old_members or old_excluded.get(node_id) == _ADMISSION_LOST
            if not valid_chains and reason is None and was_member and node_id != self._own.node_id:
                reason = _ADMISSION_LOST
            if valid_chains:
                self._members[node_id] = valid_chains
                identity = _newest_identity(valid_chains)
                if node_id in old_excluded:
                    readmitted.append(to_member_identity(identity))
                elif (
                    # A new member, or one whose newest certificate states another identity.
                    node_id not in old_members or _newest_identity(old_members[node_id]) != identity
                ):
                    introduced.append(to_member_identity(identity))
            elif reason is not None:
                self._excluded[node_id] = reason
                if node_id not in old_excluded:
                    excluded.append((node_id, reason))

        # A node can be revoked although no certificate of it is known here.
        for node_id in sorted(self.log.revocations.node_ids - self._chains.keys()):
            self._excluded[node_id] = "revoked by an operator"
            if node_id not in old_excluded:
                excluded.append((node_id, self._excluded[node_id]))
        self._certificate_store.recount_unadmitted(self._members.keys())
        return _MemberChanges(tuple(introduced), tuple(readmitted), tuple(excluded))

    def _changed_nodes(self) -> Collection[NodeId]:
        """Return the nodes whose valid chains may have changed since the last call."""
        old = self._last_results
        new = self.admission_results
        have_revocations_changed = self._last_revocations != self.log.revocations
        changed = self._new_chains
        self._new_chains = set()
        self._last_results = new
        self._last_revocations = self.log.revocations
        if have_revocations_changed:
            return self._chains
        if new is not old:
            changed.update(node_id for node_id, _ in new.pairs ^ old.pairs)
            changed.update(
                node_id
                for node_id, record in new.by_node.items()
                if old.by_node.get(node_id) is not record
            )
        return changed

    def _valid_chains_of(self, node_id: NodeId) -> tuple[tuple[ValidatedChain, ...], str | None]:
        """Return a node's valid chains, and any revocation reason if there are none."""
        stored = [entry for _, entry in sorted(self._chains[node_id].items())]
        valid, reason = valid_identities(
            (identity for _, identity in stored), self.log.revocations, self.admission_results
        )
        chains = tuple(
            (chain, identity)
            for valid_identity in valid
            for chain, identity in stored
            if identity is valid_identity
        )
        return chains, reason

    def _preferred_identity(self, node_id: NodeId, valid: Sequence[ValidatedChain]) -> NodeIdentity:
        """Prefer the chain that the node advertises (rule 1)."""
        if len(valid) > 1:
            advertised_hash = self.advertised_chain_hash(node_id)
            for chain, identity in valid:
                if identity == self._own or chain.hash == advertised_hash:
                    return identity
        return _newest_identity(valid)

    def _new_alarms(self) -> tuple[str, ...]:
        new = tuple(line for line in self.active_alarms() if line not in self._alarmed)
        self._alarmed.update(dict.fromkeys(new))
        return new


def _newest_identity(valid: Sequence[ValidatedChain]) -> NodeIdentity:
    _, identity = valid[0]
    return identity

"""Evaluates the hash-chained operator log, independently of the order in which records arrive.

The *operator log* holds every command that an operator has signed, such as a revocation or a power
budget. Each record names the hash of its predecessor. Every node stores the log, and there is no
central server, so records can arrive in any order and the chain can fork. A *head* is the last
record of a branch, and a later record *merges* branches by naming their heads. The *CA* is the
cluster's certificate authority. The rules are:

1. A record is valid if signed by the CA or by an operator that the CA certified and whose role
  allows the record.
2. Only the CA can revoke an operator, so a stolen operator key cannot revoke others. A revoked
  operator's records are valid only if they precede the revocation, or a head that the CA merged
  before it.
3. Records with the same predecessor form a fork. All are kept. The fork is reported while its
  branches change the same subject and no later record has merged them.
4. A record with a missing predecessor is pending. Revocations and removals apply immediately,
  because delaying them is the greater risk.
5. A record voided by rule 2 still links the chain; otherwise its successors would stay pending.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import field
from functools import wraps

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, NodeName, OperatorId
from cluster.base.signatures import Verifier
from cluster.base.structs import dataclass, replace
from cluster.identity.certificates import ParsedCertificate, ValidityPeriod
from cluster.identity.chains import OperatorIdentity, TrustedAuthority, validate_operator
from cluster.identity.log_history import MERGE_KIND, History, merged_heads
from cluster.identity.operator_records import (
    CertificateRevoked,
    NameForgotten,
    NodeApproved,
    NodeRemoved,
    NodeRevoked,
    OpaqueCommand,
    OperatorAdded,
    SignedRecord,
    check_record,
    log_root,
)
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.identity.validity import IN_FORCE, Revocations, validity_at

CertificateReader = Callable[[bytes], ParsedCertificate]
"""Parses a DER certificate, or raises `Malformed`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fork:
    """Records that share a predecessor."""

    previous: bytes = field(repr=False)
    branches: tuple[SignedRecord, ...]

    @property
    def line(self) -> str:
        """The alert message for this fork."""
        sequence = self.branches[0].record.sequence
        signers = ", ".join(branch.record.signed_by.short for branch in self.branches)
        return (
            f"operator log forks at record {sequence}: {len(self.branches)} records by {signers}; "
            "all are kept, and the next signed command merges them"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorLog:
    """The evaluated operator log."""

    records: tuple[SignedRecord, ...] = ()
    """Valid records, ordered by sequence and then hash."""
    waiting: tuple[SignedRecord, ...] = ()
    """Validly signed records with a missing predecessor."""
    refused: tuple[tuple[SignedRecord, ValidationFailure], ...] = ()
    links: tuple[SignedRecord, ...] = ()
    """Rejected records that must be stored and relayed because valid records follow them."""
    forks: tuple[Fork, ...] = ()
    heads: tuple[SignedRecord, ...] = ()
    """Records without successors. A new record extends the first."""
    operators: Mapping[OperatorId, OperatorIdentity] = field(default_factory=dict)
    """Operators that have not been revoked."""
    revocations: Revocations = field(default_factory=Revocations)
    approved: frozenset[tuple[NodeId, int]] = frozenset()
    """(node, invite serial) of each join that an operator approved."""
    forgotten: frozenset[tuple[NodeName, NodeId]] = frozenset()
    open_forks: tuple[Fork, ...] = ()
    """The forks to report (rule 3)."""
    merged: frozenset[bytes] = field(default=frozenset(), repr=False)
    """The hashes that records name as heads of other branches."""

    @property
    def dropped(self) -> frozenset[bytes]:
        """Hashes of records that can be discarded."""
        links = {record.hash for record in self.links}
        return frozenset(record.hash for record, _ in self.refused if record.hash not in links)


def cached_per_log[Result](
    read: Callable[[OperatorLog], Result],
    after_append: Callable[[Result, OperatorLog], Result | None] | None = None,
) -> Callable[[OperatorLog], Result]:
    """Keep what a function derives from the latest log. Callers must not change the result.

    `after_append` may update the result for one new record that knows all others.
    """
    latest: tuple[OperatorLog, Result] | None = None

    @wraps(read)
    def cached(log: OperatorLog) -> Result:
        nonlocal latest
        entry = latest  # read once, because another thread may replace it
        result = None
        if entry is not None:
            cached_log, cached_result = entry
            if cached_log is log:
                return cached_result
            if after_append and _is_appended(cached_log, log):
                result = after_append(cached_result, log)
        if result is None:
            result = read(log)
        latest = (log, result)
        return result

    return cached


def _is_appended(before: OperatorLog, log: OperatorLog) -> bool:
    """Whether `log` is `before` plus one record, which follows and knows all the others."""
    if not before.records or len(log.records) != len(before.records) + 1:
        return False
    previous_hash = before.records[-1].hash
    return (
        log.records[-1].record.previous == previous_hash
        and not (before.waiting or log.waiting)
        and previous_hash not in log.merged
        and _are_branches_merged(before)
        and (log.records[:-1], log.links) == (before.records, before.links)
    )


def _are_branches_merged(log: OperatorLog) -> bool:
    """Whether a record has merged every head but the last."""
    return all(head.hash in log.merged for head in log.heads[:-1])


def merge_records(*known: Iterable[SignedRecord]) -> tuple[SignedRecord, ...]:
    """Merge record sets; commutative, associative and idempotent.

    Of two signatures over the same content, the smaller is kept.
    """
    by_hash: dict[bytes, SignedRecord] = {}
    for records in known:
        for signed in records:
            stored = by_hash.get(signed.hash)
            if stored is None or signed.signature < stored.signature:
                by_hash[signed.hash] = signed
    return tuple(sorted(by_hash.values(), key=_order))


def read_log(
    records: Iterable[SignedRecord],
    authority: TrustedAuthority,
    *,
    verifier: Verifier,
    read_certificate: CertificateReader,
    verified: Iterable[SignedRecord] = (),
) -> OperatorLog:
    """Evaluate operator records given in any order. The `verified` signatures are not checked."""
    evaluation = _LogEvaluation(merge_records(records), authority, verifier)
    evaluation.verified = {signed.hash: signed.signature for signed in verified}
    evaluation.find_operators(read_certificate)
    evaluation.check_signatures()
    evaluation.link()
    evaluation.check_revocations()
    evaluation.drop_revoked_operators()
    return evaluation.result()


def extend_log(
    log: OperatorLog, new: Sequence[SignedRecord], authority: TrustedAuthority, verifier: Verifier
) -> OperatorLog | None:
    """Append valid commands in order, as `read_log` would; None if all must be evaluated again."""
    if not log.records or log.waiting or not _are_branches_merged(log):
        return None
    evaluation = _LogEvaluation((), authority, verifier)
    last = log.records[-1]
    evaluation._operators.update(log.operators)
    for signed in new:
        record = signed.record
        # The record must directly follow the last one, be a valid command, and leave the set of
        # merged heads as it is. `_check` returns a failure, or None.
        if (
            (record.previous, record.sequence) != (last.hash, last.record.sequence + 1)
            or not isinstance(record.statement, OpaqueCommand)
            or evaluation._check(signed)
            or not log.merged.isdisjoint((last.hash, signed.hash))
            or not log.merged.issuperset(merged_heads(record.statement))
        ):
            return None
        last = signed
    return replace(log, records=log.records + tuple(new), heads=(*log.heads[:-1], last))


class _LogEvaluation:
    """Working state of `read_log`, which runs the public methods in their order here.

    Each pass narrows the records down: `_signed` have a valid signature, `_linked` are also
    reachable from the root, and `_refused` have failed any pass.
    """

    def __init__(
        self, records: tuple[SignedRecord, ...], authority: TrustedAuthority, verifier: Verifier
    ) -> None:
        self._records = records
        self.verified: Mapping[bytes, bytes] = {}
        self._authority = authority
        self._verifier = verifier
        self._authority_id = OperatorId(authority.cluster_id)
        self._operators: dict[OperatorId, OperatorIdentity] = {}
        self._refused: dict[bytes, tuple[SignedRecord, ValidationFailure]] = {}
        self._signed: dict[bytes, SignedRecord] = {}
        self._linked: dict[bytes, SignedRecord] = {}
        self._revoked_operators: dict[OperatorId, list[SignedRecord]] = {}

    def find_operators(self, read_certificate: CertificateReader) -> None:
        """Collect operator certificates, which are valid regardless of their log position."""
        for signed in self._records:
            if not isinstance(signed.record.statement, OperatorAdded):
                continue
            result = self._validate_operator(signed.record.statement, read_certificate)
            if isinstance(result, ValidationFailure):
                self._refuse(signed, result)
            else:
                self._operators[result.operator_id] = result

    def check_signatures(self) -> None:
        """Keep records signed by the CA or a certified operator."""
        for signed in self._records:
            if signed.hash in self._refused:
                continue
            if refused := self._check(signed):
                self._refuse(signed, refused)
            else:
                self._signed[signed.hash] = signed

    def link(self) -> None:
        """Find the records reachable from the log root."""
        root = log_root(self._authority.cluster_id)
        for signed in self._signed.values():  # by sequence, so predecessors come first
            record = signed.record
            predecessor = self._linked.get(record.previous)
            if record.previous == root:
                expected = 1
            elif predecessor is not None:
                expected = predecessor.record.sequence + 1
            else:
                continue
            if record.sequence == expected:
                self._linked[signed.hash] = signed
            else:
                line = f"operator record {record.sequence} should have sequence number {expected}"
                self._refuse(signed, ValidationFailure(rule=ValidationRule.CHAIN_ORDER, line=line))

    def check_revocations(self) -> None:
        """Reject operator revocations not signed by the CA (rule 2)."""
        serials = {operator.serial for operator in self._operators.values()}
        for signed in self._signed.values():
            record = signed.record
            statement = signed.record.statement
            is_about_operator = (
                isinstance(statement, CertificateRevoked) and statement.serial in serials
            )
            if is_about_operator and record.signed_by != self._authority_id:
                line = f"operator record {record.sequence}: only the authority revokes operators"
                self._refuse(
                    signed, ValidationFailure(rule=ValidationRule.AUTHORITY_ONLY, line=line)
                )

    def drop_revoked_operators(self) -> None:
        """Reject a revoked operator's records unless they precede the revocation (rule 2)."""
        for signed in self._signed.values():
            statement = signed.record.statement
            if not isinstance(statement, CertificateRevoked) or signed.hash in self._refused:
                continue
            for operator_id, operator in self._operators.items():
                if operator.serial == statement.serial:
                    self._revoked_operators.setdefault(operator_id, []).append(signed)

        # If an operator was revoked more than once, a record must precede every revocation.
        for operator_id, revocations in self._revoked_operators.items():
            preceding = self._ancestors_of(revocations[0])
            for revocation in revocations[1:]:
                preceding &= self._ancestors_of(revocation)
            for signed in tuple(self._signed.values()):
                if signed.record.signed_by == operator_id and signed.hash not in preceding:
                    message = f"operator record {signed.record.sequence} is by a revoked operator"
                    self._refuse(
                        signed,
                        ValidationFailure(rule=ValidationRule.REVOKED_OPERATOR, line=message),
                    )

    def result(self) -> OperatorLog:
        """Return the evaluated log.

        A record is *effective* if it is linked to the log's root and not refused. It is *waiting*
        if it is neither linked nor refused. A *head* is an effective record without a successor.
        """
        effective = [signed for signed in self._linked.values() if signed.hash not in self._refused]
        waiting = [
            signed
            for signed in self._signed.values()
            if signed.hash not in self._linked and signed.hash not in self._refused
        ]
        links = self._links((*effective, *waiting))
        followed = {signed.record.previous for signed in (*effective, *links)}
        forks = _forks((*effective, *waiting))
        linked = (*effective, *(link for link in links if link.hash in self._linked))
        conflicting = History(linked).conflicting() if forks else set()
        statements = [signed.record.statement for signed in effective]
        return OperatorLog(
            records=tuple(effective),
            waiting=tuple(waiting),
            refused=tuple(self._refused[key] for key in sorted(self._refused)),
            links=tuple(sorted(links, key=_order)),
            forks=forks,
            open_forks=tuple(
                fork
                for fork in forks
                if any(branch.hash in conflicting for branch in fork.branches)
            ),
            merged=frozenset(
                head for signed in linked for head in merged_heads(signed.record.statement)
            ),
            heads=tuple(signed for signed in effective if signed.hash not in followed),
            operators={
                operator_id: operator
                for operator_id, operator in self._operators.items()
                if operator_id not in self._revoked_operators
            },
            revocations=_revocations((*effective, *waiting)),
            approved=frozenset(
                (statement.node_id, statement.invite_serial)
                for statement in statements
                if isinstance(statement, NodeApproved)
            ),
            forgotten=frozenset(
                (statement.name, statement.node_id)
                for statement in statements
                if isinstance(statement, NameForgotten)
            ),
        )

    def _validate_operator(
        self, statement: OperatorAdded, read_certificate: CertificateReader
    ) -> OperatorIdentity | ValidationFailure:
        try:
            certificate = read_certificate(statement.certificate_der)
        except Malformed as error:
            return ValidationFailure(
                rule=ValidationRule.UNKNOWN_OPERATOR, line=f"invalid operator certificate: {error}"
            )
        return validate_operator(
            certificate, self._authority, self._verifier, allow_restricted=statement.is_restricted
        )

    def _check(self, signed: SignedRecord) -> ValidationFailure | None:
        """Check a record's signer, that signer's permission, the signature and the date."""
        record = signed.record
        if record.signed_by == self._authority_id:
            public_key = self._authority.certificate.public_key or b""
            window = self._authority.certificate.window
        elif operator := self._operators.get(record.signed_by):
            public_key = operator.public_key
            window = operator.window
            if not operator.permissions.allows(record.statement):
                line = (
                    f"operator {operator.name} cannot sign this command: the key has "
                    f"{operator.permissions.describe()}"
                )
                return ValidationFailure(rule=ValidationRule.ROLES, line=line)
        else:
            line = f"operator record {record.sequence} is signed by an unknown operator"
            return ValidationFailure(rule=ValidationRule.UNKNOWN_OPERATOR, line=line)
        if self.verified.get(signed.hash) == signed.signature:
            return _check_time(signed, window)
        refused = check_record(
            signed,
            cluster_id=self._authority.cluster_id,
            public_key=public_key,
            verifier=self._verifier,
        )
        return refused or _check_time(signed, window)

    def _links(self, valid: Iterable[SignedRecord]) -> tuple[SignedRecord, ...]:
        """Return the void records that valid records chain through."""
        linked: dict[bytes, SignedRecord] = {}
        for signed in valid:
            ancestor = self._signed.get(signed.record.previous)
            while (
                ancestor is not None
                and ancestor.hash in self._refused
                and ancestor.hash not in linked
            ):
                linked[ancestor.hash] = ancestor
                ancestor = self._signed.get(ancestor.record.previous)
        return tuple(linked.values())

    def _ancestors_of(self, signed: SignedRecord) -> set[bytes]:
        """Return the hashes of a record's known ancestors.

        Only the CA's merges count: a stolen key could merge a record that it publishes later.
        While an ancestor is missing, any earlier record may be one, and may hold a bound.
        """
        hashes = set[bytes]()
        to_visit = [signed.record.previous]
        while to_visit:
            key = to_visit.pop()
            ancestor = self._signed.get(key)
            if ancestor is None and key != log_root(self._authority.cluster_id):
                # An ancestor is missing: assume that every record with a lower number is one.
                return {
                    other.hash
                    for other in self._signed.values()
                    if other.record.sequence < signed.record.sequence
                }
            if ancestor is None or ancestor.hash in hashes:
                continue
            hashes.add(ancestor.hash)
            to_visit.append(ancestor.record.previous)
            statement = ancestor.record.statement
            is_merge = isinstance(statement, OpaqueCommand) and statement.kind == MERGE_KIND
            if is_merge and ancestor.record.signed_by == self._authority_id:
                to_visit += merged_heads(statement)
        return hashes

    def _refuse(self, signed: SignedRecord, refused: ValidationFailure) -> None:
        self._refused[signed.hash] = (signed, refused)


def _check_time(signed: SignedRecord, window: ValidityPeriod) -> ValidationFailure | None:
    """Check validity at the record's own timestamp, so the result never depends on the reader."""
    if validity_at(window, signed.record.written_unix_seconds) in IN_FORCE:
        return None
    line = (
        f"operator record {signed.record.sequence} is dated outside the validity period of the "
        "operator's certificate; check clock synchronization, or replace an expired key with "
        "`esnode cluster operator add`"
    )
    return ValidationFailure(rule=ValidationRule.LIFETIME, line=line)


def _order(signed: SignedRecord) -> tuple[int, bytes]:
    return signed.record.sequence, signed.hash


def _forks(records: Iterable[SignedRecord]) -> tuple[Fork, ...]:
    branches: dict[bytes, list[SignedRecord]] = {}
    for signed in sorted(records, key=_order):
        branches.setdefault(signed.record.previous, []).append(signed)
    return tuple(
        Fork(previous=previous, branches=tuple(successors))
        for previous, successors in branches.items()
        if len(successors) > 1
    )


def _revocations(records: Iterable[SignedRecord]) -> Revocations:
    node_ids: set[NodeId] = set()
    serials: set[int] = set()
    removals: set[tuple[NodeId, int]] = set()
    for signed in records:
        if isinstance(signed.record.statement, OpaqueCommand):
            continue  # most records are of this kind, so skip the match
        match signed.record.statement:
            case NodeRevoked(node_id=node_id):
                node_ids.add(node_id)
            case CertificateRevoked(serial=serial):
                serials.add(serial)
            case NodeRemoved(node_id=node_id, serial=serial):
                removals.add((node_id, serial))
            case _:
                pass
    return Revocations(
        node_ids=frozenset(node_ids), serials=frozenset(serials), removals=frozenset(removals)
    )

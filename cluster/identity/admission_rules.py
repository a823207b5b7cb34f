"""Admission rules. The result depends only on the set of records, not on arrival order.

A new node issues its own certificate from an operator's *invite*, which limits its rack, its time
and its number of uses. An existing member checks these limits, and signs an *admission*. A
*founder* has an invite that lets it admit itself. A *delegated issuer* is a node that may renew
members' certificates, but not admit new nodes.

Trust starts at founders and operator-approved nodes and extends to the nodes they admitted. An
invite's uses go to its earliest admissions by (time, ID). Concurrent admissions beyond the limit
are flagged for an operator to approve or remove.
"""

import heapq
from collections.abc import Mapping
from dataclasses import field

from cluster.base.ids import NodeId, NodeName
from cluster.base.structs import dataclass
from cluster.identity.admission import AdmissionRecord, Admissions, Rank, SignedAdmission, rank
from cluster.identity.chains import IssuingRights, NodeIdentity
from cluster.identity.extensions import CertificateKind
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.identity.validity import Revocations, check_revocation


@dataclass(frozen=True, slots=True, kw_only=True)
class FlaggedAdmission:
    """A rejected admission and the reason."""

    admission: SignedAdmission
    refused: ValidationFailure


@dataclass(frozen=True, slots=True, kw_only=True)
class MayAdmit:
    """Permission to sign an `AdmissionRecord` for a node."""

    uses: int
    """The invite's use count including this node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionResults:
    """The valid and rejected admissions."""

    valid: tuple[SignedAdmission, ...] = ()
    """Valid admissions, one per node and invite, in order of acceptance."""
    flagged: tuple[FlaggedAdmission, ...] = ()
    by_node: Mapping[NodeId, AdmissionRecord] = field(default_factory=dict)
    """The latest valid record of each node."""
    uses: Mapping[int, int] = field(default_factory=dict)
    """Use counts by invite serial, excluding operator-approved nodes."""
    pairs: frozenset[tuple[NodeId, int]] = frozenset()
    """(node, invite serial) of each valid admission."""

    def holds(self, node_id: NodeId, invite_serial: int) -> bool:
        """Whether the node has a valid admission with this invite."""
        return (node_id, invite_serial) in self.pairs

    def shared_names(
        self, forgotten: frozenset[tuple[NodeName, NodeId]] = frozenset()
    ) -> Mapping[NodeName, tuple[NodeId, ...]]:
        """Return names used by several keys (reimaged or conflicting nodes), oldest key first.

        `forgotten` lists name bindings that an operator has released.
        """
        keys: dict[NodeName, list[NodeId]] = {}
        for admission in sorted(self.valid, key=rank):
            name = admission.record.name
            node_id = admission.record.node_id
            ids = keys.setdefault(name, [])
            if node_id not in ids and (name, node_id) not in forgotten:
                ids.append(node_id)
        return {name: tuple(ids) for name, ids in keys.items() if len(ids) > 1}


def evaluate_admissions(
    admissions: Admissions,
    *,
    invites: Mapping[int, IssuingRights],
    approved: frozenset[tuple[NodeId, int]] = frozenset(),
) -> AdmissionResults:
    """Evaluate admissions. `invites` is keyed by serial; `approved` has (node, serial) pairs."""
    evaluation = _Evaluation(invites, approved)
    # An admission is evaluated once its signer has been admitted, and the earliest goes first.
    waiting: dict[NodeId, list[SignedAdmission]] = {}
    ready: list[tuple[Rank, SignedAdmission]] = []
    for admission in admissions.records:
        if evaluation.needs_no_admitter(admission.record):
            heapq.heappush(ready, (rank(admission), admission))
        else:
            waiting.setdefault(admission.record.admitted_by, []).append(admission)
    while ready:
        _, admission = heapq.heappop(ready)
        if evaluation.accept(admission):
            for dependent in waiting.pop(admission.record.node_id, []):
                heapq.heappush(ready, (rank(dependent), dependent))
    for stranded in waiting.values():
        for admission in stranded:
            evaluation.flag_stranded(admission)
    return evaluation.result()


class _Evaluation:
    """Working state of `evaluate_admissions`."""

    def __init__(
        self,
        invites: Mapping[int, IssuingRights],
        approved: frozenset[tuple[NodeId, int]],
    ) -> None:
        self._invites = invites
        self._approved = approved
        self._accepted: dict[tuple[NodeId, int], SignedAdmission] = {}
        self._flagged: list[FlaggedAdmission] = []
        self._uses: dict[int, int] = {}

    def needs_no_admitter(self, record: AdmissionRecord) -> bool:
        """Whether the record is a founder's self-admission or is operator-approved."""
        invite = self._invites.get(record.invite_serial)
        is_founder = invite is not None and invite.terms.may_found
        is_self_admission = record.admitted_by == record.node_id
        return (is_founder and is_self_admission) or self._is_approved(record)

    def accept(self, admission: SignedAdmission) -> bool:
        """Accept or flag an admission; return whether the node is admitted."""
        record = admission.record
        key = (record.node_id, record.invite_serial)
        if key in self._accepted:
            return True
        if refused := self._validate(record):
            self._flagged.append(FlaggedAdmission(admission=admission, refused=refused))
            return False
        self._accepted[key] = admission
        if not self._is_approved(record):
            # Approvals consume no uses, so they cannot displace existing members.
            self._uses[record.invite_serial] = self._uses.get(record.invite_serial, 0) + 1
        return True

    def flag_stranded(self, admission: SignedAdmission) -> None:
        """Flag an admission whose signer was never admitted."""
        record = admission.record
        if record.admitted_by == record.node_id:
            line = f"{record.name} admitted itself, which its invite does not allow"
            refused = ValidationFailure(rule=ValidationRule.SELF_ADMISSION, line=line)
        else:
            line = (
                f"{record.name} was admitted by {record.admitted_by.short}, which is not a member"
            )
            refused = ValidationFailure(rule=ValidationRule.UNKNOWN_ADMITTER, line=line)
        self._flagged.append(FlaggedAdmission(admission=admission, refused=refused))

    def result(self) -> AdmissionResults:
        accepted = tuple(self._accepted.values())
        by_node = {
            admission.record.node_id: admission.record for admission in sorted(accepted, key=rank)
        }
        # Omit flagged nodes that another member admitted validly.
        flagged = []
        for entry in self._flagged:
            record = entry.admission.record
            if (record.node_id, record.invite_serial) not in self._accepted:
                flagged.append(entry)
        return AdmissionResults(
            valid=accepted,
            flagged=tuple(sorted(flagged, key=lambda entry: rank(entry.admission))),
            by_node=by_node,
            uses=dict(self._uses),
            pairs=frozenset(self._accepted),
        )

    def _validate(self, record: AdmissionRecord) -> ValidationFailure | None:
        invite = self._invites.get(record.invite_serial)
        if invite is None:
            line = f"{record.name} joined with an unknown invite"
            return ValidationFailure(rule=ValidationRule.NOT_ADMITTED, line=line)
        if self._is_approved(record):
            return None
        if record.rack not in invite.racks:
            line = (
                f"{record.name} was admitted to rack {record.rack}, which its invite does not allow"
            )
            return ValidationFailure(rule=ValidationRule.RACK, line=line)
        if refused := check_time(invite, record.name, record.admitted_unix_seconds):
            return refused
        if invite.terms.needs_approval:
            return _awaits_approval(record.name)
        return _check_uses(invite, record.name, self._uses.get(record.invite_serial, 0))

    def _is_approved(self, record: AdmissionRecord) -> bool:
        return (record.node_id, record.invite_serial) in self._approved


def decide_admission(
    identity: NodeIdentity,
    admissions: AdmissionResults,
    *,
    revocations: Revocations,
    approved: frozenset[tuple[NodeId, int]] = frozenset(),
    now_unix_seconds: int,
) -> AdmissionRecord | MayAdmit | ValidationFailure:
    """Decide whether a node may join now. Returns the existing record if already admitted."""
    rights = identity.rights
    if refused := check_revocation(identity, revocations):
        return refused
    if rights.serial in revocations.serials:
        line = f"{identity.name}: an operator revoked its invite {rights.serial:x}"
        return ValidationFailure(rule=ValidationRule.REVOKED, line=line)
    if rights.kind is CertificateKind.ISSUER:
        return _decide_renewal(identity, admissions)
    if admissions.holds(identity.node_id, rights.serial):
        return admissions.by_node[identity.node_id]
    uses = admissions.uses.get(rights.serial, 0)
    if (identity.node_id, rights.serial) in approved:
        return MayAdmit(uses=uses + 1)
    if refused := check_time(rights, identity.name, now_unix_seconds, clock="the member's"):
        return refused
    if rights.terms.needs_approval:
        return _awaits_approval(identity.name)
    return _check_uses(rights, identity.name, uses) or MayAdmit(uses=uses + 1)


def check_time(
    rights: IssuingRights, name: NodeName, unix_seconds: int, *, clock: str = "this machine's"
) -> ValidationFailure | None:
    """Return a rejection if the invite is not valid at this time."""
    until = rights.terms.admit_until_unix_seconds
    reading = f"{clock} clock reads {utc(unix_seconds)}"
    if unix_seconds < (begin := rights.window.begin_unix_seconds):
        line = (
            f"{name}: its invite is not valid yet: it starts at {utc(begin)} and {reading}; "
            "check clock synchronization"
        )
        return ValidationFailure(rule=ValidationRule.LIFETIME, line=line)
    if until is None or unix_seconds > until:
        ended = "" if until is None else f": it ended at {utc(until)} and {reading}"
        line = (
            f"{name}: its invite has expired{ended}; correct the clock, or run `esnode cluster "
            "invite` for a new one"
        )
        return ValidationFailure(rule=ValidationRule.ADMISSION_ENDED, line=line)
    return None


def utc(unix_seconds: int) -> str:
    """Format as ISO 8601. Protocol code may not import the modules that read the clock."""
    days, seconds = divmod(unix_seconds, 86_400)
    year, month, day = _civil_date(days)
    time = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{year}-{month:02}-{day:02}T{time}Z"


def _civil_date(unix_days: int) -> tuple[int, int, int]:
    """Return the year, month and day, by Howard Hinnant's algorithm `civil_from_days`.

    It counts in eras of 400 years. Years start on 1 March, so that a leap day comes last.
    """
    era, day_of_era = divmod(unix_days + 719_468, 146_097)
    leap_days = day_of_era // 1460 - day_of_era // 36_524 + day_of_era // 146_096
    year_of_era = (day_of_era - leap_days) // 365
    day_of_year = day_of_era - (365 * year_of_era + year_of_era // 4 - year_of_era // 100)
    months_since_march = (5 * day_of_year + 2) // 153
    day = day_of_year - (153 * months_since_march + 2) // 5 + 1
    month = (months_since_march + 2) % 12 + 1
    year = 400 * era + year_of_era + months_since_march // 10
    return year, month, day


def _check_uses(rights: IssuingRights, name: NodeName, uses: int) -> ValidationFailure | None:
    if rights.terms.uses is None or uses < rights.terms.uses:
        return None
    line = (
        f"{name}: its invite has reached its use limit ({rights.terms.uses}); run `esnode cluster "
        "renew --token-file FILE` with a new invite"
    )
    return ValidationFailure(rule=ValidationRule.USES_SPENT, line=line)


def _awaits_approval(name: NodeName) -> ValidationFailure:
    line = f"{name}: is waiting for an operator's approval"
    return ValidationFailure(rule=ValidationRule.AWAITS_APPROVAL, line=line)


def _decide_renewal(
    identity: NodeIdentity, admissions: AdmissionResults
) -> AdmissionRecord | ValidationFailure:
    """A delegated issuer only renews: same key, same name, same rack, no further role."""
    record = admissions.by_node.get(identity.node_id)
    if record is None:
        line = f"{identity.name}: a delegated issuer can renew members but cannot admit new nodes"
        return ValidationFailure(rule=ValidationRule.NOT_ADMITTED, line=line)
    if (record.name, record.rack) != (identity.name, identity.rack):
        line = f"{identity.name}: was admitted as {record.name} in rack {record.rack}"
        return ValidationFailure(rule=ValidationRule.OTHER_SUBJECT, line=line)
    if any(role not in record.roles for role in identity.roles):
        line = f"{identity.name}: a renewal cannot add roles"
        return ValidationFailure(rule=ValidationRule.ROLES, line=line)
    return record

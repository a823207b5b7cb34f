"""Evaluates detached records against the operator log, independently of their order.

A *temporary limit* lowers the power budgets of racks for a time. Limits and their cancellations are
signed by operators like other commands, but are *detached*: they stand outside the hash chain of
the *operator log*. That log still says which operator keys exist and which are revoked. A `curtail`
key has the weakest role, and may only add and cancel limits. The rules are:

1. The signer is the CA or a registered operator that is not revoked. Revoking a key lifts its
   limits and voids its cancellations, because a detached record cannot prove that it preceded the
   revocation. The command that revokes a key therefore signs its cancellations again.
2. A limit is within the key's racks and ends within its lifetime, so an expired key gains nothing
   by backdating.
3. A `curtail` key cancels its own limits. Other keys cancel any limit within their racks.
"""

from collections.abc import Iterable, Mapping
from dataclasses import field

from cluster.base.errors import Malformed
from cluster.base.ids import NodeName, OperatorId
from cluster.base.signatures import Verifier
from cluster.base.structs import dataclass, replace
from cluster.identity.chains import OperatorIdentity, TrustedAuthority
from cluster.identity.limit_records import (
    LIMITS_PER_KEY_MAX,
    LimitAdded,
    LimitCancelled,
    TemporaryLimit,
    decode_limit_command,
    retain_limit_records,
)
from cluster.identity.operator_records import SignedRecord, check_record
from cluster.identity.permissions import OperatorRole
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.identity.validity import IN_FORCE, validity_at


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitLog:
    """The evaluated detached records."""

    records: tuple[SignedRecord, ...] = ()
    """The records to store and relay."""
    limits: tuple[TemporaryLimit, ...] = ()
    """Oldest first."""
    refused: Mapping[bytes, ValidationFailure] = field(default_factory=dict)
    """By record hash."""


def read_limit_log(
    records: Iterable[SignedRecord],
    authority: TrustedAuthority,
    operators: Mapping[OperatorId, OperatorIdentity],
    verifier: Verifier,
) -> LimitLog:
    """Evaluate detached records. Of two with the same content, the first valid one is kept."""
    signers = {**operators, OperatorId(authority.cluster_id): _as_operator(authority)}
    valid: dict[bytes, SignedRecord] = {}
    refused: dict[bytes, ValidationFailure] = {}
    limits: dict[bytes, TemporaryLimit] = {}
    cancellations: dict[bytes, LimitCancelled] = {}

    # Check each record by itself.
    for signed in records:
        key = signed.hash
        record = signed.record
        if key in valid:
            continue
        result = _check(signed, signers.get(record.signed_by), authority, verifier)
        if isinstance(result, ValidationFailure):
            refused[key] = result
            continue
        valid[key] = signed
        refused.pop(key, None)
        if isinstance(result, LimitCancelled):
            cancellations[key] = result
        else:
            limits[key] = TemporaryLimit(
                hash=key,
                terms=result,
                signed_by=record.signed_by,
                operator_name=signers[record.signed_by].name,
                written_unix_seconds=record.written_unix_seconds,
            )

    # A cancellation also needs permission for the limit that it names.
    for key, cancellation in cancellations.items():
        signer = signers[valid[key].record.signed_by]
        limit = limits.get(cancellation.limit_hash)
        if limit is not None and (failure := check_permission(signer, limit)):
            del valid[key]
            refused[key] = failure

    # Apply the cancellations that are retained, and drop the limits that are not.
    retained = {signed.hash: signed for signed in retain_limit_records(valid.values())}
    for key, cancellation in cancellations.items():
        if key in retained and (limit := limits.get(cancellation.limit_hash)):
            written = retained[key].record.written_unix_seconds
            earliest = min(written, limit.cancelled_unix_seconds or written)
            limits[limit.hash] = replace(limit, cancelled_unix_seconds=earliest)
    for key in limits.keys() - retained.keys():
        del limits[key]
        line = f"the key has {LIMITS_PER_KEY_MAX} limits that end later; use another key"
        refused[key] = ValidationFailure(rule=ValidationRule.TERMS, line=line)
    return LimitLog(
        records=tuple(retained.values()),
        limits=tuple(
            sorted(limits.values(), key=lambda limit: (limit.written_unix_seconds, limit.hash))
        ),
        refused=refused,
    )


def _check(
    signed: SignedRecord,
    signer: OperatorIdentity | None,
    authority: TrustedAuthority,
    verifier: Verifier,
) -> LimitAdded | LimitCancelled | ValidationFailure:
    if signer is None:
        line = "the key is revoked, or is not registered in this node's operator log"
        return ValidationFailure(rule=ValidationRule.UNKNOWN_OPERATOR, line=line)
    if refused := check_record(
        signed, cluster_id=authority.cluster_id, public_key=signer.public_key, verifier=verifier
    ):
        return refused
    try:
        command = decode_limit_command(signed.record.statement)
    except Malformed as error:
        return ValidationFailure(rule=ValidationRule.TERMS, line=str(error))
    times = [signed.record.written_unix_seconds]
    if isinstance(command, LimitAdded):
        if refused := check_permission(signer, command):
            return refused
        times.append(command.end_unix_seconds)
    if any(validity_at(signer.window, time) not in IN_FORCE for time in times):
        line = f"the key of operator {signer.name} is not valid for the time of the limit"
        return ValidationFailure(rule=ValidationRule.LIFETIME, line=line)
    return command


def check_permission(
    signer: OperatorIdentity, subject: LimitAdded | TemporaryLimit
) -> ValidationFailure | None:
    """Return why a key may not add these terms or cancel this limit; None if it may."""
    if isinstance(subject, LimitAdded):
        racks = [rack for rack, _ in subject.rack_watts if not signer.permissions.covers([rack])]
        return _forbidden(signer, f"limit rack {racks[0]}") if racks else None
    if _may_cancel(signer, subject):
        return None
    return _forbidden(signer, f"cancel limit {subject.id} of {subject.operator_name}")


def _may_cancel(signer: OperatorIdentity, limit: TemporaryLimit) -> bool:
    if signer.permissions.role is OperatorRole.CURTAIL:
        return signer.operator_id == limit.signed_by
    return signer.permissions.covers(rack for rack, _ in limit.terms.rack_watts)


def _forbidden(signer: OperatorIdentity, action: str) -> ValidationFailure:
    line = f"operator {signer.name} cannot {action}: the key has {signer.permissions.describe()}"
    return ValidationFailure(rule=ValidationRule.ROLES, line=line)


def _as_operator(authority: TrustedAuthority) -> OperatorIdentity:
    certificate = authority.certificate
    return OperatorIdentity(
        operator_id=OperatorId(authority.cluster_id),
        name=NodeName("authority"),
        public_key=certificate.public_key or b"",
        serial=certificate.serial,
        window=certificate.window,
    )

"""Certificate expiry and revocation.

In a cluster with an issuer, an expired node raises an alert and gets no jobs from its peers. It
stays a member and keeps trading power, because no clock may take a share away. Only revocation or
removal ends membership.
"""

from enum import StrEnum

from cluster.base.ids import NodeId, Role
from cluster.base.structs import dataclass
from cluster.identity.certificates import ValidityPeriod
from cluster.identity.chains import NodeIdentity
from cluster.identity.refusals import ValidationFailure, ValidationRule

WARNING_SECONDS = 30 * 86_400
"""How long before expiry to start warning."""
_DAY_SECONDS = 86_400


class Validity(StrEnum):
    """A certificate's expiry status."""

    NOT_YET = "not-yet"
    CURRENT = "current"
    ENDING = "ending"
    ENDED = "ended"


IN_FORCE = (Validity.CURRENT, Validity.ENDING)


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateStatus:
    """A node's expiry status and effective roles."""

    validity: Validity
    roles: tuple[Role, ...]
    alarm: str | None
    """An alert message, or None if no action is needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revocations:
    """Revocations and removals from the operator log."""

    node_ids: frozenset[NodeId] = frozenset()
    """Keys revoked under any certificate."""
    serials: frozenset[int] = frozenset()
    """Revoked node, invite and issuer certificates."""
    removals: frozenset[tuple[NodeId, int]] = frozenset()
    """(node, certificate serial) of removed nodes, which may rejoin with a new certificate."""


def validity_at(window: ValidityPeriod, now_unix_seconds: int) -> Validity:
    """Classify a time against an inclusive validity period."""
    if now_unix_seconds < window.begin_unix_seconds:
        return Validity.NOT_YET
    if now_unix_seconds > window.end_unix_seconds:
        return Validity.ENDED
    if window.end_unix_seconds - now_unix_seconds < WARNING_SECONDS:
        return Validity.ENDING
    return Validity.CURRENT


def certificate_status(identity: NodeIdentity, now_unix_seconds: int) -> CertificateStatus:
    """Return a node's effective roles and any expiry alert."""
    validity = validity_at(identity.window, now_unix_seconds)
    subject = f"certificate of {identity.name} in rack {identity.rack}"
    # A plain `renew` needs a working issuer, which would have renewed the certificate by now.
    advice = (
        f"run `esnode cluster invite --rack {identity.rack} --uses 1 | ssh {identity.name} "
        "sudo esnode cluster renew`"
    )
    match validity:
        case Validity.CURRENT:
            return CertificateStatus(validity=validity, roles=identity.roles, alarm=None)
        case Validity.ENDING:
            days = (identity.window.end_unix_seconds - now_unix_seconds) // _DAY_SECONDS
            alarm = f"{subject} expires in {days} days; {advice}"
            return CertificateStatus(validity=validity, roles=identity.roles, alarm=alarm)
        case Validity.ENDED:
            alarm = f"{subject} has expired, so the node gets no jobs from its peers; {advice}"
            return CertificateStatus(validity=validity, roles=(), alarm=alarm)
        case Validity.NOT_YET:
            alarm = f"{subject} is not valid yet; check clock synchronization"
            return CertificateStatus(validity=validity, roles=(), alarm=alarm)


def check_revocation(identity: NodeIdentity, revocations: Revocations) -> ValidationFailure | None:
    """Return a rejection if an operator revoked or removed the node.

    Revoking an invite only blocks new admissions.
    """
    if identity.node_id in revocations.node_ids:
        return ValidationFailure(
            rule=ValidationRule.REVOKED, line=f"{identity.name}: an operator revoked its key"
        )
    if identity.serial in revocations.serials:
        line = f"{identity.name}: an operator revoked its certificate {identity.serial:x}"
        return ValidationFailure(rule=ValidationRule.REVOKED, line=line)
    if (identity.node_id, identity.serial) in revocations.removals:
        line = f"{identity.name}: an operator removed it; it needs a new invite to return"
        return ValidationFailure(rule=ValidationRule.REMOVED, line=line)
    return None

"""Selects a node's valid certificates.

Revoking a certificate also invalidates older ones, so a node cannot fall back to them.
"""

from collections.abc import Iterable

from cluster.identity.admission_rules import AdmissionResults
from cluster.identity.chains import NodeIdentity
from cluster.identity.extensions import CertificateKind
from cluster.identity.validity import Revocations, check_revocation


def valid_identities(
    identities: Iterable[NodeIdentity], revocations: Revocations, admissions: AdmissionResults
) -> tuple[tuple[NodeIdentity, ...], str | None]:
    """Return a key's valid certificates, newest first, and any revocation reason if none remain.

    A delegated renewal needs an older, valid invite-issued certificate and an unrevoked issuer.
    """
    newest_first = sorted(
        identities,
        key=lambda identity: (identity.window.begin_unix_seconds, identity.serial),
        reverse=True,
    )
    valid: list[NodeIdentity] = []
    renewals: list[NodeIdentity] = []
    reason = None
    for identity in newest_first:
        if refused := check_revocation(identity, revocations):
            reason = refused.line
            break
        if admissions.holds(identity.node_id, identity.rights.serial):
            valid += (*renewals, identity)
            renewals = []
        elif _is_renewal(identity, revocations, admissions):
            renewals.append(identity)
    return tuple(valid), None if valid else reason


def _is_renewal(
    identity: NodeIdentity, revocations: Revocations, admissions: AdmissionResults
) -> bool:
    admission = admissions.by_node.get(identity.node_id)
    if admission is None or identity.rights.kind is not CertificateKind.ISSUER:
        return False
    is_same_node = (admission.name, admission.rack) == (identity.name, identity.rack)
    adds_roles = any(role not in admission.roles for role in identity.roles)
    return is_same_node and not adds_roles and identity.rights.serial not in revocations.serials

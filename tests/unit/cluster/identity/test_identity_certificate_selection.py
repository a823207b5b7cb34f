"""A node can have several certificates, such as after a renewal. Tests which of them applies."""

from dataclasses import replace

import pytest

from cluster.base.ids import POWER, Role
from cluster.identity.admission import AdmissionRecord
from cluster.identity.admission_rules import AdmissionResults
from cluster.identity.certificate_selection import valid_identities
from cluster.identity.certificates import ValidityPeriod
from cluster.identity.chains import NodeIdentity
from cluster.identity.extensions import CertificateKind
from cluster.identity.validity import Revocations
from tests.support.builders.identities import NOW, Lab

LAB = Lab()
FIRST = LAB.join(LAB.invite(), "gpu-01").identity
ISSUER_SERIAL = 77
INVITE = FIRST.rights.serial


def later(identity: NodeIdentity, days: int, *, is_renewal: bool = False) -> NodeIdentity:
    """Return the identity of a certificate for the same key, issued `days` later."""
    rights = identity.rights
    if is_renewal:
        rights = replace(rights, kind=CertificateKind.ISSUER, serial=ISSUER_SERIAL)
    begin = identity.window.begin_unix_seconds + days * 86_400
    window = ValidityPeriod(begin_unix_seconds=begin, end_unix_seconds=begin + 700 * 86_400)
    return replace(identity, serial=identity.serial + days, window=window, rights=rights)


RENEWED = later(FIRST, 100, is_renewal=True)
UNSHOWN = later(FIRST, 200, is_renewal=True)
INVITED_AGAIN = replace(later(FIRST, 300), rights=replace(FIRST.rights, serial=INVITE + 1))
ADMISSION = AdmissionRecord(
    cluster_id=FIRST.cluster_id,
    invite_serial=INVITE,
    node_id=FIRST.node_id,
    name=FIRST.name,
    rack=FIRST.rack,
    roles=FIRST.roles,
    uses=1,
    admitted_by=FIRST.node_id,
    admitted_unix_seconds=NOW,
)
SETTLEMENT = AdmissionResults(
    by_node={FIRST.node_id: ADMISSION},
    pairs=frozenset({(FIRST.node_id, INVITE), (FIRST.node_id, INVITE + 1)}),
)


def test_valid_certificates_are_returned_newest_first() -> None:
    standing, reason = valid_identities([FIRST, RENEWED], Revocations(), SETTLEMENT)

    assert (standing, reason) == ((RENEWED, FIRST), None)


@pytest.mark.parametrize("removed", [RENEWED, FIRST], ids=["the newest", "the oldest"])
def test_removal_invalidates_older_certificates_and_their_renewals(
    removed: NodeIdentity,
) -> None:
    removals = Revocations(removals=frozenset({(removed.node_id, removed.serial)}))

    standing, reason = valid_identities([FIRST, RENEWED, UNSHOWN], removals, SETTLEMENT)

    assert standing == ()
    assert reason is not None
    assert "removed" in reason
    again, _ = valid_identities([FIRST, RENEWED, INVITED_AGAIN], removals, SETTLEMENT)
    assert again == (INVITED_AGAIN,)


def test_revoked_issuer_falls_back_to_the_previous_certificate() -> None:
    revoked = Revocations(serials=frozenset({ISSUER_SERIAL}))

    assert valid_identities([FIRST, RENEWED], revoked, SETTLEMENT) == ((FIRST,), None)


def test_a_renewal_gives_no_role_that_the_admission_did_not() -> None:
    more = replace(RENEWED, roles=(*FIRST.roles, Role("other")))

    assert POWER in FIRST.roles
    assert valid_identities([FIRST, more], Revocations(), SETTLEMENT)[0] == (FIRST,)

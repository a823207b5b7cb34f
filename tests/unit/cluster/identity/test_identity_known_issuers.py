"""An invite's certificate signs the certificates of the nodes that join with it.

Caching the verified invite saves signature checks, and never changes whether a node is accepted.
"""

from dataclasses import replace

import pytest

from cluster.identity.certificates import ParsedCertificate
from cluster.identity.chains import (
    IssuerCache,
    NodeIdentity,
    TrustedAuthority,
    validate_authority,
    validate_node,
)
from cluster.identity.keyring import Ed25519Verifier
from cluster.identity.operator_records import CertificateRevoked
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.membership.records import Chain
from cluster.node.factory import chain_of, make_chain_validator
from tests.support.builders.identities import NOW, Lab, with_altered_signature
from tests.support.builders.identity_cases import BAD_CHAINS, BAD_PATHS, GOOD, ChainCase
from tests.support.builders.identity_chains import planned
from tests.support.builders.rosters import RosterBuilder, welcome

VERIFIER = Ed25519Verifier()


class CountingVerifier:
    def __init__(self) -> None:
        self.count = 0

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        self.count += 1
        return VERIFIER.verify(public_key=public_key, signature=signature, message=message)


def trusted(root: ParsedCertificate) -> TrustedAuthority:
    authority = validate_authority(root, VERIFIER)
    assert isinstance(authority, TrustedAuthority)
    return authority


def test_cached_invite_needs_one_signature_check_per_node() -> None:
    lab = Lab()
    invite = lab.invite()
    first, second = lab.join(invite, "gpu-01"), lab.join(invite, "gpu-02")
    known, verifier = IssuerCache(lab.keys.authority), CountingVerifier()

    counts = []
    judged = []
    for keys in (first, second):
        judged.append(validate_node(keys.chain, lab.keys.authority, verifier, known=known))
        counts.append(verifier.count)

    assert counts == [2, 3]
    assert judged == [first.identity, second.identity]


@pytest.mark.parametrize(
    "case", [pytest.param(case, id=case.id) for case in (*GOOD, *BAD_PATHS, *BAD_CHAINS)]
)
def test_issuer_cache_does_not_change_validation_result(case: ChainCase) -> None:
    chain, root = case.build()
    authority = trusted(root)
    known = IssuerCache(authority)
    (good_leaf, good_invite), good_root = planned()
    if good_root == root:
        # If the case has a valid invite, cache it first by validating another node.
        validate_node((good_leaf, good_invite), authority, VERIFIER, known=known)
    fresh = validate_node(chain, authority, VERIFIER)

    first = validate_node(chain, authority, VERIFIER, known=known)
    again = validate_node(chain, authority, VERIFIER, known=known)

    assert first == again == fresh


def test_a_leaf_that_the_known_invite_did_not_sign_is_refused() -> None:
    (leaf, invite), root = planned()
    authority = trusted(root)
    known = IssuerCache(authority)
    validate_node((leaf, invite), authority, VERIFIER, known=known)
    verifier = CountingVerifier()

    refused = validate_node(
        (with_altered_signature(leaf), invite), authority, verifier, known=known
    )

    assert isinstance(refused, ValidationFailure)
    assert refused.rule is ValidationRule.SIGNATURE
    assert verifier.count == 1


@pytest.mark.parametrize(
    ("change", "rule"),
    [
        pytest.param({"version": 1}, ValidationRule.VERSION, id="an-older-form"),
        pytest.param({"is_ca": False}, ValidationRule.CA_FLAG, id="no-issuer"),
        pytest.param({"signature": bytes(64)}, ValidationRule.SIGNATURE, id="another-signature"),
    ],
)
def test_issuer_cache_misses_when_parsed_fields_differ(
    change: dict[str, object], rule: ValidationRule
) -> None:
    (leaf, invite), root = planned()
    authority = trusted(root)
    known = IssuerCache(authority)
    validate_node((leaf, invite), authority, VERIFIER, known=known)

    refused = validate_node((leaf, replace(invite, **change)), authority, VERIFIER, known=known)

    assert isinstance(refused, ValidationFailure)
    assert refused.rule is rule


def test_issuer_cache_is_scoped_to_one_authority() -> None:
    ours, theirs = Lab(seed=1), Lab(seed=2)
    keys = ours.join(ours.invite(), "gpu-01")
    known = IssuerCache(ours.keys.authority)
    validate_node(keys.chain, ours.keys.authority, VERIFIER, known=known)

    refused = validate_node(keys.chain, theirs.keys.authority, VERIFIER, known=known)

    assert isinstance(refused, ValidationFailure)
    assert refused.rule is ValidationRule.FOREIGN_AUTHORITY


def test_rejected_chain_is_not_cached() -> None:
    (leaf, invite), root = planned()
    authority = trusted(root)
    known = IssuerCache(authority)

    validate_node((with_altered_signature(leaf), invite), authority, VERIFIER, known=known)

    assert known.get(invite) is None


def test_issuer_cache_is_bounded() -> None:
    lab = Lab()
    authority = lab.keys.authority
    keys = lab.join(lab.invite(), "gpu-01")
    known = IssuerCache(authority)
    validate_node(keys.chain, authority, VERIFIER, known=known)
    assert known.get(keys.chain[1]) is not None

    for number in range(256):
        known.add(replace(keys.chain[1], der=b"%d" % number), keys.identity.rights)

    assert known.get(keys.chain[1]) is None


def test_revoked_invite_is_rejected_despite_cache() -> None:
    club = RosterBuilder()
    invite = club.lab.invite()
    first, late = club.lab.join(invite, "n2"), club.lab.join(invite, "n3")
    club.admit(first)
    revoked = CertificateRevoked(serial=first.identity.rights.serial, note="leaked")
    club.roster.learn([club.introduce_operator(), club.say(revoked)])

    _, refused = welcome(club.roster, late)

    assert refused is not None
    assert refused.rule is ValidationRule.REVOKED
    assert club.roster.identity_of(first.identity.node_id) is not None


def test_expired_invite_is_rejected_despite_cache() -> None:
    club = RosterBuilder()
    invite = club.lab.invite()
    first, late = club.lab.join(invite, "n2"), club.lab.join(invite, "n3")
    club.admit(first)

    _, refused = welcome(club.roster, late, NOW + 10 * 365 * 86_400)

    assert refused is not None
    assert refused.rule is ValidationRule.ADMISSION_ENDED


def test_repeated_chain_validation_gives_the_same_result() -> None:
    lab = Lab()
    keys = lab.join(lab.invite(), "gpu-01")
    validate = make_chain_validator(lab.join(lab.invite(), "gpu-02"))
    broken = Chain(node_der=with_altered_signature(keys.chain[0]).der, issuer_der=keys.chain[1].der)

    judged = [validate(chain) for chain in (chain_of(keys), broken, chain_of(keys), broken)]

    assert isinstance(judged[0], NodeIdentity)
    assert isinstance(judged[1], ValidationFailure)
    assert judged[2:] == judged[:2]

"""Tests which nodes an invite token lets join, under its options `--ttl`, `--uses` and `--approve`.

Also tests the signed statement with which a member admits a new node.
"""

from dataclasses import replace

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import ClusterId, NodeId
from cluster.identity.admission import (
    AdmissionRecord,
    Admissions,
    SignedAdmission,
    check_admission,
    decode_admission,
    decode_serial,
    encode_admission,
    encode_serial,
)
from cluster.identity.admission_rules import (
    AdmissionResults,
    MayAdmit,
    decide_admission,
    evaluate_admissions,
)
from cluster.identity.chains import NodeIdentity, validate_node
from cluster.identity.enrolment import NodeKeys, OpenedInvite, delegate_issuer, renew_by_issuer
from cluster.identity.keyring import Ed25519Verifier
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.identity.validity import Revocations
from tests.support.builders.identities import DAY, NOW, POWER, R01, R02
from tests.support.builders.identity_admissions import (
    FOUNDED,
    FOUNDER,
    FOUNDING,
    LAB,
    admit,
    invites,
)

VERIFIER = Ed25519Verifier()


def test_admission_round_trips() -> None:
    record = FOUNDED.record

    assert decode_admission(encode_admission(record)) == record


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(b"", id="empty"),
        pytest.param(encode_document((1, "admission")), id="nothing-said"),
        pytest.param(encode_document((2, *range(10))), id="another-format"),
        pytest.param(
            encode_admission(replace(FOUNDED.record, roles=(POWER, POWER))), id="roles-twice"
        ),
        pytest.param(encode_admission(replace(FOUNDED.record, uses=0)), id="no-use"),
    ],
)
def test_malformed_admission_is_rejected(payload: bytes) -> None:
    with pytest.raises(Malformed):
        decode_admission(payload)


@pytest.mark.parametrize("serial", [1, 255, 256, 2**127 + 1, 2**159 - 1])
def test_serial_round_trips(serial: int) -> None:
    assert decode_serial(encode_serial(serial)) == serial


@pytest.mark.parametrize("data", [b"", b"\0", b"\0\1", b"x" * 21])
def test_malformed_serial_is_rejected(data: bytes) -> None:
    with pytest.raises(Malformed):
        decode_serial(data)


@pytest.mark.parametrize(
    ("change", "cluster_id", "signer", "rule"),
    [
        pytest.param({}, LAB.keys.authority.cluster_id, FOUNDER, None, id="as-signed"),
        pytest.param(
            {"uses": 2},
            LAB.keys.authority.cluster_id,
            FOUNDER,
            ValidationRule.SIGNATURE,
            id="altered",
        ),
        pytest.param(
            {}, ClusterId(b"x" * 16), FOUNDER, ValidationRule.FOREIGN_CLUSTER, id="elsewhere"
        ),
        pytest.param(
            {},
            LAB.keys.authority.cluster_id,
            LAB.join(FOUNDING, "gpu-02"),
            ValidationRule.OTHER_SUBJECT,
            id="somebody-else",
        ),
    ],
)
def test_admission_requires_a_valid_signature(
    change: dict[str, object], cluster_id: ClusterId, signer: NodeKeys, rule: ValidationRule | None
) -> None:
    admission = SignedAdmission(
        record=replace(FOUNDED.record, **change), signature=FOUNDED.signature
    )

    refused = check_admission(
        admission, cluster_id=cluster_id, public_key=signer.signer.public_key, verifier=VERIFIER
    )

    assert (refused.rule if refused else None) is rule


def decide(
    identity: NodeIdentity,
    *admissions: SignedAdmission,
    now: int = NOW,
    revocations: Revocations | None = None,
    approved: frozenset[tuple[NodeId, int]] = frozenset(),
    opened: tuple[OpenedInvite, ...] = (),
) -> AdmissionRecord | MayAdmit | ValidationFailure:
    settlement = evaluate_admissions(
        Admissions().merge((FOUNDED, *admissions)), invites=invites(*opened), approved=approved
    )
    return decide_admission(
        identity,
        settlement,
        revocations=revocations or Revocations(),
        approved=approved,
        now_unix_seconds=now,
    )


def rule_of(decision: AdmissionRecord | MayAdmit | ValidationFailure) -> ValidationRule:
    assert isinstance(decision, ValidationFailure), decision
    return decision.rule


def test_invite_admits_only_until_expiry() -> None:
    invite = LAB.invite(ttl_seconds=DAY)
    node = LAB.join(invite, "gpu-02").identity

    assert decide(node, now=NOW + DAY) == MayAdmit(uses=1)
    late = decide(node, now=NOW + DAY + 1)
    assert rule_of(late) is ValidationRule.ADMISSION_ENDED
    assert isinstance(late, ValidationFailure)
    assert late.line.startswith("gpu-02: its invite has expired: it ended at 2027-")
    assert "clock reads 2027-" in late.line
    assert rule_of(decide(node, now=NOW - DAY)) is ValidationRule.LIFETIME


def test_invite_admits_only_up_to_its_use_limit() -> None:
    invite = LAB.invite(uses=2)
    first, second, third = (LAB.join(invite, f"gpu-1{number}") for number in range(3))
    one, two = admit(first, by=FOUNDER), admit(second, by=FOUNDER, at=NOW + 1, uses=2)

    assert decide(first.identity, opened=(invite,)) == MayAdmit(uses=1)
    assert decide(second.identity, one, opened=(invite,)) == MayAdmit(uses=2)
    assert rule_of(decide(third.identity, one, two, opened=(invite,))) is ValidationRule.USES_SPENT


def test_admitted_node_can_rejoin() -> None:
    invite = LAB.invite(uses=1)
    node = LAB.join(invite, "gpu-02")
    admission = admit(node, by=FOUNDER)

    again = decide(node.identity, admission, now=NOW + 9 * DAY, opened=(invite,))

    assert again == admission.record


def test_an_invite_with_approval_waits_for_an_operator() -> None:
    invite = LAB.invite(needs_approval=True)
    node = LAB.join(invite, "gpu-02").identity
    word = frozenset({(node.node_id, invite.rights.serial)})

    assert rule_of(decide(node)) is ValidationRule.AWAITS_APPROVAL
    assert decide(node, approved=word) == MayAdmit(uses=1)
    assert (
        rule_of(decide(node, approved=frozenset({(node.node_id, 1)})))
        is ValidationRule.AWAITS_APPROVAL
    )


def test_revoked_node_or_invite_is_not_admitted() -> None:
    invite = LAB.invite()
    node = LAB.join(invite, "gpu-02").identity

    by_key = decide(node, revocations=Revocations(node_ids=frozenset({node.node_id})))
    by_invite = decide(node, revocations=Revocations(serials=frozenset({invite.rights.serial})))

    assert rule_of(by_key) is ValidationRule.REVOKED
    assert rule_of(by_invite) is ValidationRule.REVOKED


def test_delegated_issuer_can_renew_but_not_admit() -> None:
    issuer = delegate_issuer(
        LAB.keys, (R01, R02), now_unix_seconds=NOW, random_bytes=LAB.random_bytes
    )

    def renewed(node: NodeIdentity) -> NodeIdentity:
        certificate = renew_by_issuer(
            issuer,
            node,
            LAB.keys.authority,
            now_unix_seconds=NOW,
            random_bytes=LAB.random_bytes,
        )
        judged = validate_node((certificate, issuer.certificate), LAB.keys.authority, VERIFIER)
        assert isinstance(judged, NodeIdentity)
        return judged

    stranger = LAB.join(LAB.invite(), "gpu-02").identity
    member = FOUNDER.identity

    assert decide(renewed(member)) == FOUNDED.record
    assert rule_of(decide(renewed(stranger))) is ValidationRule.NOT_ADMITTED
    assert rule_of(decide(renewed(replace(member, rack=R02)))) is ValidationRule.OTHER_SUBJECT
    plain = replace(FOUNDED.record, roles=(POWER,))
    settlement = AdmissionResults(by_node={member.node_id: plain})
    beyond = decide_admission(
        renewed(member), settlement, revocations=Revocations(), now_unix_seconds=NOW
    )
    assert rule_of(beyond) is ValidationRule.ROLES

"""Each kind of invalid certificate chain is rejected by the rule that is meant for it."""

from dataclasses import replace

import pytest

from cluster.base.ids import (
    POWER,
    WORK,
    ClusterId,
    NodeId,
    OperatorId,
    RackId,
    parse_cluster_name,
    parse_node_name,
)
from cluster.identity.certificates import (
    DIGITAL_SIGNATURE,
    KEY_CERT_SIGN,
    GeneralName,
    ValidityPeriod,
)
from cluster.identity.chains import (
    NodeIdentity,
    validate_authority,
    validate_issuer,
    validate_node,
    validate_operator,
)
from cluster.identity.extensions import CertificateKind, CertificateTerms, write_terms
from cluster.identity.keyring import Ed25519Verifier
from cluster.identity.path_validation import check_path
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.identity.templates import (
    authority_template,
    issuer_template,
    operator_template,
    window_from,
)
from tests.support.builders.identities import NOW, R01, R02, Lab, with_altered_signature
from tests.support.builders.identity_cases import ALL_CASES, BAD_CHAINS, BAD_PATHS, GOOD, ChainCase
from tests.support.builders.identity_chains import planned

VERIFIER = Ed25519Verifier()


def validate(case: ChainCase) -> NodeIdentity | ValidationFailure:
    chain, root = case.build()
    authority = validate_authority(root, VERIFIER)
    if isinstance(authority, ValidationFailure):
        # If the authority itself is invalid, its failure is the result unless the path also fails.
        return check_path(chain, root, VERIFIER) or authority
    return validate_node(chain, authority, VERIFIER)


@pytest.mark.parametrize("case", [pytest.param(case, id=case.id) for case in GOOD])
def test_valid_chain_yields_node_identity(case: ChainCase) -> None:
    assert isinstance(validate(case), NodeIdentity)


@pytest.mark.parametrize(
    "case", [pytest.param(case, id=case.id) for case in (*BAD_PATHS, *BAD_CHAINS)]
)
def test_invalid_chain_is_rejected_with_the_violated_rule(case: ChainCase) -> None:
    judged = validate(case)

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is case.rule
    assert "\n" not in judged.line


@pytest.mark.parametrize("case", [pytest.param(case, id=case.id) for case in ALL_CASES])
def test_path_validation_rejects_only_path_violations(case: ChainCase) -> None:
    chain, root = case.build()

    refused = check_path(chain, root, VERIFIER)

    assert (refused is not None) == (case in BAD_PATHS)


def test_node_identity_matches_its_certificate() -> None:
    lab = Lab()
    invite = lab.invite(R01, roles=(WORK, POWER), uses=3)

    node = lab.join(invite, "gpu-17")

    identity = node.identity
    assert (identity.name, identity.rack) == ("gpu-17", "r01")
    assert identity.roles == ("power", "work")
    assert identity.node_id == NodeId.of_public_key(node.signer.public_key)
    assert identity.cluster_id == ClusterId.of_public_key(lab.keys.signer.public_key)
    assert identity.rights.terms.uses == 3
    assert identity.rights.window.holds(identity.window)


OTHER_FORM = GeneralName(form="uri", value="")


@pytest.mark.parametrize(
    ("changed", "change", "rule"),
    [
        pytest.param("node", {"version": 1}, ValidationRule.VERSION, id="an-old-version"),
        pytest.param("invite", {"version": 1}, ValidationRule.VERSION, id="an-old-invite"),
        pytest.param("node", {"serial": 0}, ValidationRule.PROFILE, id="serial-zero"),
        pytest.param("node", {"serial": -7}, ValidationRule.PROFILE, id="serial-below-zero"),
        pytest.param("node", {"is_ca": None}, ValidationRule.PROFILE, id="no-basic-constraints"),
        pytest.param("node", {"key_usages": None}, ValidationRule.PROFILE, id="any-usage"),
        pytest.param("node", {"path_length": 0}, ValidationRule.PROFILE, id="a-path-length"),
        pytest.param("node", {"permitted_names": ()}, ValidationRule.PROFILE, id="constraints"),
        pytest.param("node", {"excluded_names": ()}, ValidationRule.PROFILE, id="exclusions"),
        pytest.param(
            "node", {"subject_key_id": b"x" * 16}, ValidationRule.PROFILE, id="a-false-key-id"
        ),
        pytest.param("node", {"subject_key_id": None}, ValidationRule.PROFILE, id="no-key-id"),
        pytest.param(
            "node", {"authority_key_id": None}, ValidationRule.PROFILE, id="no-issuer-s-key-id"
        ),
        pytest.param(
            "node", {"alternative_names": (OTHER_FORM,)}, ValidationRule.PROFILE, id="a-uri"
        ),
        pytest.param(
            "node",
            {"window": ValidityPeriod(begin_unix_seconds=NOW + 1, end_unix_seconds=NOW)},
            ValidationRule.LIFETIME,
            id="an-end-before-its-beginning",
        ),
        pytest.param(
            "invite",
            {"key_usages": ("crl_sign", KEY_CERT_SIGN)},
            ValidationRule.PROFILE,
            id="more-usages",
        ),
        pytest.param(
            "invite", {"extended_key_usages": ()}, ValidationRule.PROFILE, id="extended-usages"
        ),
        pytest.param(
            "invite", {"key_usages": None}, ValidationRule.PROFILE, id="an-invite-for-any-usage"
        ),
        pytest.param(
            "invite", {"path_length": None}, ValidationRule.PROFILE, id="an-invite-of-any-depth"
        ),
    ],
)
def test_certificate_with_extra_or_missing_attribute_is_rejected(
    changed: str, change: dict[str, object], rule: ValidationRule
) -> None:
    # Only the parsed fields are changed, so every signature still verifies.
    (leaf, invite), root = planned()
    authority = validate_authority(root, VERIFIER)
    assert not isinstance(authority, ValidationFailure)
    chain = (
        (replace(leaf, **change), invite)
        if changed == "node"
        else (leaf, replace(invite, **change))
    )

    judged = validate_node(chain, authority, VERIFIER)

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is rule


def test_authority_key_identifier_must_match_its_own_key() -> None:
    judged = validate_authority(replace(Lab().root, authority_key_id=None), VERIFIER)

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is ValidationRule.PROFILE


def test_an_invite_of_another_cluster_is_refused() -> None:
    judged = validate_issuer(Lab(seed=2).invite().certificate, Lab().keys.authority, VERIFIER)

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is ValidationRule.FOREIGN_AUTHORITY


@pytest.mark.parametrize(
    ("change", "rule"),
    [
        pytest.param({"is_ca": False, "path_length": None}, ValidationRule.CA_FLAG, id="not-a-ca"),
        pytest.param(
            {"key_usages": (DIGITAL_SIGNATURE,)}, ValidationRule.KEY_USAGE, id="may-not-sign"
        ),
        pytest.param(
            {"key_usages": (DIGITAL_SIGNATURE, KEY_CERT_SIGN)},
            ValidationRule.PROFILE,
            id="may-sign-all",
        ),
        pytest.param({"path_length": None}, ValidationRule.PROFILE, id="any-depth"),
        pytest.param({"path_length": 2}, ValidationRule.PROFILE, id="too-deep"),
        pytest.param({"dns_names": ("a.example.org",)}, ValidationRule.PROFILE, id="a-name"),
        pytest.param(
            {"permitted_dns_names": ("example.org",)}, ValidationRule.PROFILE, id="constrained"
        ),
        pytest.param(
            {"common_name": "Not A Label"}, ValidationRule.NAME, id="no-name-of-a-cluster"
        ),
        pytest.param({"private": ()}, ValidationRule.TERMS, id="no-kind"),
        pytest.param(
            {"private": write_terms(CertificateTerms(kind=CertificateKind.OPERATOR))},
            ValidationRule.KIND,
            id="other-kind",
        ),
        pytest.param({"serial": 1 << 159}, ValidationRule.PROFILE, id="long-serial"),
    ],
)
def test_authority_with_wrong_profile_is_rejected(
    change: dict[str, object], rule: ValidationRule
) -> None:
    lab = Lab()
    plan = authority_template(
        parse_cluster_name("lab"),
        public_key=lab.keys.signer.public_key,
        serial=1,
        window=window_from(NOW, 10),
    )

    judged = validate_authority(lab.keys.signer.issue(replace(plan, **change)), VERIFIER)

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is rule


def test_an_authority_that_did_not_sign_itself_is_refused() -> None:
    judged = validate_authority(with_altered_signature(Lab().root), VERIFIER)

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is ValidationRule.SIGNATURE


def test_an_operator_of_the_cluster_is_known_by_the_hash_of_its_key() -> None:
    lab = Lab()
    signer = lab.new_signer()
    plan = operator_template(
        parse_node_name("alice"),
        public_key=signer.public_key,
        serial=5,
        window=window_from(NOW, 30),
    )

    operator = validate_operator(
        lab.keys.signer.issue(plan, lab.root), lab.keys.authority, VERIFIER
    )

    assert not isinstance(operator, ValidationFailure)
    assert operator.operator_id == OperatorId.of_public_key(signer.public_key)
    assert operator.name == "alice"


def test_an_operator_of_another_cluster_is_refused() -> None:
    lab, other = Lab(), Lab(seed=2)
    signer = lab.new_signer()
    plan = operator_template(
        parse_node_name("alice"), public_key=signer.public_key, serial=5, window=window_from(NOW, 9)
    )

    judged = validate_operator(
        other.keys.signer.issue(plan, other.root), lab.keys.authority, VERIFIER
    )

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is ValidationRule.FOREIGN_AUTHORITY


def test_certificate_kinds_are_not_interchangeable() -> None:
    lab = Lab()
    signer = lab.new_signer()
    plan = operator_template(
        parse_node_name("alice"), public_key=signer.public_key, serial=5, window=window_from(NOW, 9)
    )
    operator = lab.keys.signer.issue(plan, lab.root)
    node = lab.keys.signer.issue(lab.node_plan(signer), lab.root)

    as_operator = validate_operator(node, lab.keys.authority, VERIFIER)
    as_issuer = validate_issuer(operator, lab.keys.authority, VERIFIER)

    assert isinstance(as_operator, ValidationFailure)
    assert isinstance(as_issuer, ValidationFailure)
    assert (as_operator.rule, as_issuer.rule) == (ValidationRule.KIND, ValidationRule.KIND)


def test_delegated_issuer_is_limited_to_its_racks() -> None:
    lab = Lab()
    signer, node_signer = lab.new_signer(), lab.new_signer()
    plan = issuer_template(
        (R02, R01),
        roles=(POWER,),
        public_key=signer.public_key,
        serial=9,
        window=window_from(NOW, 730),
    )
    issuer = lab.keys.signer.issue(plan, lab.root)
    within = signer.issue(lab.node_plan(node_signer), issuer)
    beyond = signer.issue(
        replace(lab.node_plan(node_signer), dns_names=("gpu-17.rack-r03.esnode.invalid",)), issuer
    )

    accepted = validate_node((within, issuer), lab.keys.authority, VERIFIER)
    refused = validate_node((beyond, issuer), lab.keys.authority, VERIFIER)

    assert isinstance(accepted, NodeIdentity)
    assert accepted.rights.racks == (RackId("r01"), RackId("r02"))
    assert isinstance(refused, ValidationFailure)
    assert refused.rule is ValidationRule.NAME_CONSTRAINT


def test_a_refusal_names_the_certificate_and_the_two_racks() -> None:
    chain, root = planned(
        node=lambda plan: replace(plan, dns_names=("gpu-17.rack-r02.esnode.invalid",))
    )

    refused = check_path(chain, root, VERIFIER)

    assert refused is not None
    assert refused.line == (
        "certificate of 'gpu-17': name 'gpu-17.rack-r02.esnode.invalid' is not permitted by the "
        "issuer's name constraints"
    )

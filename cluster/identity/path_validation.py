"""X.509 path validation (RFC 5280, section 6.1), at least as strict as OpenSSL's.

Names are compared bytewise, unsupported constraints are rejected, and self-issued certificates get
no exemptions. Signatures are checked last. As with `openssl verify -no_check_time`, time is ignored
(see `validity`), as are private extensions (see `chains`).
"""

from collections.abc import Sequence

from cluster.base.signatures import Verifier
from cluster.identity.certificates import (
    DNS,
    ED25519_OID,
    KEY_CERT_SIGN,
    GeneralName,
    ParsedCertificate,
)
from cluster.identity.names import is_in_subtree
from cluster.identity.refusals import ValidationFailure, ValidationRule

CHAIN_CERTIFICATES_MAX = 4
"""Valid chains have two; the slack lets longer ones fail with a specific reason."""


def check_path(
    chain: Sequence[ParsedCertificate],
    authority: ParsedCertificate,
    verifier: Verifier,
    *,
    is_rest_known: bool = False,
) -> ValidationFailure | None:
    """Validate a leaf-first chain that excludes the CA; return None if valid.

    Set `is_rest_known` if a chain differing only in its leaf was validated against the same CA.
    Only checks involving the leaf are then run.
    """
    if not 1 <= len(chain) <= CHAIN_CERTIFICATES_MAX:
        return _refused(
            ValidationRule.CHAIN_LENGTH, f"invalid chain length: {len(chain)} certificates"
        )

    path = (*chain, authority)
    to_validate = path[:1] if is_rest_known else path
    # Each certificate to validate, paired with its issuer.
    links = list(zip(to_validate, path[1:], strict=False))
    for depth, certificate in enumerate(to_validate):
        if refused := _check_form(certificate) or _check_issuer(certificate, depth):
            return refused
    for child, issuer in links:
        if refused := _check_link(child, issuer, is_top=issuer is authority):
            return refused

    # An issuer's name constraints bind every certificate below it, not just the next one.
    for depth, issuer in enumerate(path):
        for index, below in enumerate(to_validate[:depth]):
            if refused := _check_names(below, issuer, is_leaf=index == 0):
                return refused

    # Signatures come last, because they cost the most.
    for child, issuer in links:
        if refused := check_signature(child, issuer, verifier):
            return refused
    return None


def check_signature(
    certificate: ParsedCertificate, issuer: ParsedCertificate, verifier: Verifier
) -> ValidationFailure | None:
    """Return a rejection unless the issuer signed the certificate."""
    is_signed = issuer.public_key is not None and verifier.verify(
        public_key=issuer.public_key,
        signature=certificate.signature,
        message=certificate.signed_part,
    )
    if is_signed:
        return None
    return _refused(
        ValidationRule.SIGNATURE, "signature does not match the issuer's key", certificate
    )


def _check_form(certificate: ParsedCertificate) -> ValidationFailure | None:
    if certificate.version != 3:
        return _refused(
            ValidationRule.VERSION, f"is X.509v{certificate.version}, not v3", certificate
        )
    if certificate.public_key is None:
        return _refused(ValidationRule.KEY_ALGORITHM, "its key is not an Ed25519 key", certificate)
    is_ed25519 = certificate.signature_algorithm == ED25519_OID
    if not is_ed25519 or not certificate.has_matching_algorithms:
        return _refused(
            ValidationRule.SIGNATURE_ALGORITHM, "is not signed with Ed25519", certificate
        )
    if certificate.unknown_critical:
        unknown = ", ".join(certificate.unknown_critical)
        line = f"has an unknown critical extension: {unknown}"
        return _refused(ValidationRule.UNKNOWN_CRITICAL_EXTENSION, line, certificate)
    return None


def _check_issuer(certificate: ParsedCertificate, depth: int) -> ValidationFailure | None:
    """Check that a certificate may act as issuer at this depth."""
    if depth == 0:
        return None
    if not certificate.is_ca:
        return _refused(ValidationRule.CA_FLAG, "may not issue certificates", certificate)
    usages = certificate.key_usages
    if usages is not None and KEY_CERT_SIGN not in usages:
        return _refused(ValidationRule.KEY_USAGE, "its key may not sign certificates", certificate)
    # There are depth - 1 intermediates below this certificate.
    if certificate.path_length is not None and depth - 1 > certificate.path_length:
        line = f"allows {certificate.path_length} issuers below it, not {depth - 1}"
        return _refused(ValidationRule.PATH_LENGTH, line, certificate)
    return None


def _check_link(
    child: ParsedCertificate, issuer: ParsedCertificate, *, is_top: bool
) -> ValidationFailure | None:
    if child.issuer != issuer.subject:
        if is_top:
            return _refused(ValidationRule.FOREIGN_AUTHORITY, "comes from another cluster", child)
        return _refused(
            ValidationRule.ISSUER_NAME, "issuer name does not match the next certificate", child
        )
    if child.authority_key_id is not None and child.authority_key_id != issuer.subject_key_id:
        return _refused(
            ValidationRule.KEY_IDENTIFIER, "authority key id does not match the issuer", child
        )
    return None


def _check_names(
    certificate: ParsedCertificate, issuer: ParsedCertificate, *, is_leaf: bool
) -> ValidationFailure | None:
    """Check a certificate against an issuer's name constraints."""
    permitted = issuer.permitted_names
    excluded = issuer.excluded_names
    for constraint in (*(permitted or ()), *(excluded or ())):
        if constraint.form != DNS:
            message = f"has an unsupported name constraint of type {constraint.form}"
            return _refused(ValidationRule.UNSUPPORTED_CONSTRAINT, message, issuer)
    for name in _dns_names(certificate, is_leaf=is_leaf):
        if permitted is not None and not _is_among(name, permitted):
            message = f"name {name!r} is not permitted by the issuer's name constraints"
            return _refused(ValidationRule.NAME_CONSTRAINT, message, certificate)
        if excluded is not None and _is_among(name, excluded):
            message = f"name {name!r} is excluded by the issuer's name constraints"
            return _refused(ValidationRule.NAME_CONSTRAINT, message, certificate)
    return None


def _dns_names(certificate: ParsedCertificate, *, is_leaf: bool) -> list[str]:
    """Return the DNS alternative names or, like OpenSSL, a leaf's dotted common name."""
    names = [name.value for name in certificate.alternative_names if name.form == DNS]
    common_name = certificate.common_name
    if names or not is_leaf or common_name is None or "." not in common_name:
        return names
    return [common_name]


def _is_among(name: str, constraints: Sequence[GeneralName]) -> bool:
    return any(is_in_subtree(name, constraint.value) for constraint in constraints)


def _refused(
    rule: ValidationRule, line: str, certificate: ParsedCertificate | None = None
) -> ValidationFailure:
    if certificate is None:
        return ValidationFailure(rule=rule, line=line)
    return ValidationFailure(rule=rule, line=f"certificate of {shown_subject(certificate)}: {line}")


def shown_subject(certificate: ParsedCertificate) -> str:
    """Return the truncated, quoted common name for error messages."""
    return repr(certificate.common_name[:64]) if certificate.common_name else "(unnamed)"

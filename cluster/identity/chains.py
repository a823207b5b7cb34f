"""Certificate profile checks, applied after X.509 path validation.

A cluster has one certificate *authority* (CA). It signs operator certificates, *invites*, with
which new nodes issue their own certificates, and *delegated issuers*, which renew them. A node's
chain is therefore its own certificate and that of an invite or issuer. *Terms* are the
esnode-specific extensions of a certificate, such as its kind and roles.
The `validate_` functions return a `ValidationFailure` instead of raising it. The checks return None
for success.

Each certificate must match its kind in `templates` exactly. Expiry is checked in `validity` and
admission in `admission_rules`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import field

from cluster.base.errors import Malformed
from cluster.base.ids import (
    ClusterId,
    ClusterName,
    KeyId,
    NodeId,
    NodeName,
    OperatorId,
    RackId,
    Role,
    parse_cluster_name,
    parse_node_name,
)
from cluster.base.signatures import Verifier
from cluster.base.structs import dataclass
from cluster.identity.certificates import (
    CLIENT_AUTH_OID,
    DIGITAL_SIGNATURE,
    DNS,
    KEY_CERT_SIGN,
    SERVER_AUTH_OID,
    ParsedCertificate,
    ValidityPeriod,
)
from cluster.identity.extensions import (
    OPERATOR_USAGE_OID,
    CertificateKind,
    CertificateTerms,
    read_terms,
)
from cluster.identity.names import parse_node_domain, parse_rack_domain
from cluster.identity.path_validation import check_path, shown_subject
from cluster.identity.permissions import Permissions
from cluster.identity.refusals import ValidationFailure, ValidationRule

_CACHED_ISSUERS_MAX = 256
_SERIAL_BITS_MAX = 159
"""Source: RFC 5280, section 4.1.2.2: at most 20 octets, and positive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustedAuthority:
    """A validated cluster CA. Create only with `validate_authority`."""

    cluster_id: ClusterId
    name: ClusterName
    certificate: ParsedCertificate


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorIdentity:
    """The identity in a validated operator certificate."""

    operator_id: OperatorId
    name: NodeName
    public_key: bytes = field(repr=False)
    serial: int
    window: ValidityPeriod
    permissions: Permissions = field(default_factory=Permissions)


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuingRights:
    """The permissions of an invite or delegated issuer."""

    kind: CertificateKind
    key_id: KeyId
    serial: int
    racks: tuple[RackId, ...]
    terms: CertificateTerms
    window: ValidityPeriod


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeIdentity:
    """The identity in a validated node certificate chain. Does not imply admission."""

    node_id: NodeId
    cluster_id: ClusterId
    name: NodeName
    rack: RackId
    roles: tuple[Role, ...]
    """Roles in the certificate; `validity` determines which are in effect."""
    public_key: bytes = field(repr=False)
    serial: int
    window: ValidityPeriod
    rights: IssuingRights
    """Permissions of the signing invite or issuer."""


class IssuerCache:
    """Caches one CA's validated invites and issuers, but not expiry, revocation or use counts."""

    def __init__(self, authority: TrustedAuthority) -> None:
        self.authority = authority
        self._validated: dict[bytes, tuple[ParsedCertificate, IssuingRights]] = {}

    def get(self, certificate: ParsedCertificate) -> IssuingRights | None:
        """Return the cached permissions of exactly this certificate, if any."""
        cached = self._validated.get(certificate.der)
        if cached is None:
            return None
        cached_certificate, rights = cached
        is_same = cached_certificate is certificate or cached_certificate == certificate
        return rights if is_same else None

    def add(self, certificate: ParsedCertificate, rights: IssuingRights) -> None:
        """Cache a validated issuer certificate."""
        if len(self._validated) >= _CACHED_ISSUERS_MAX:
            self._validated.clear()
        self._validated[certificate.der] = (certificate, rights)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Profile:
    """The X.509 fields that a certificate of one kind must have."""

    is_ca: bool
    path_length: int | None
    key_usages: tuple[str, ...]
    extended_key_usages: tuple[str, ...] | None = None
    names_count: int = 0
    has_constraints: bool = False


_OPERATOR_KINDS = (CertificateKind.OPERATOR, CertificateKind.RESTRICTED_OPERATOR)
_PROFILES: Mapping[CertificateKind, _Profile] = {
    CertificateKind.AUTHORITY: _Profile(is_ca=True, path_length=1, key_usages=(KEY_CERT_SIGN,)),
    **dict.fromkeys(
        _OPERATOR_KINDS,
        _Profile(
            is_ca=False,
            path_length=None,
            key_usages=(DIGITAL_SIGNATURE,),
            extended_key_usages=(OPERATOR_USAGE_OID,),
        ),
    ),
    CertificateKind.INVITE: _Profile(
        is_ca=True, path_length=0, key_usages=(KEY_CERT_SIGN,), has_constraints=True
    ),
    CertificateKind.ISSUER: _Profile(
        is_ca=True, path_length=0, key_usages=(KEY_CERT_SIGN,), has_constraints=True
    ),
    CertificateKind.NODE: _Profile(
        is_ca=False,
        path_length=None,
        key_usages=(DIGITAL_SIGNATURE,),
        extended_key_usages=(SERVER_AUTH_OID, CLIENT_AUTH_OID),
        names_count=1,
    ),
}


def validate_authority(
    certificate: ParsedCertificate, verifier: Verifier
) -> TrustedAuthority | ValidationFailure:
    """Validate a cluster CA certificate. The caller must obtain it from a trusted source."""
    # Validating the certificate against itself checks its form and self-signature.
    if refused := check_path((certificate,), certificate, verifier):
        return refused
    terms = _terms(certificate, (CertificateKind.AUTHORITY,))
    if isinstance(terms, ValidationFailure):
        return terms
    if refused := _check_profile(certificate, terms.kind):
        return refused
    if certificate.authority_key_id != certificate.subject_key_id:
        return _refused(
            ValidationRule.PROFILE,
            "not self-signed: authority key id differs from subject key id",
            certificate,
        )
    try:
        name = parse_cluster_name(certificate.common_name or "")
    except Malformed as error:
        return _refused(ValidationRule.NAME, str(error), certificate)
    return TrustedAuthority(
        cluster_id=ClusterId.of_public_key(certificate.public_key or b""),
        name=name,
        certificate=certificate,
    )


def validate_operator(
    certificate: ParsedCertificate,
    authority: TrustedAuthority,
    verifier: Verifier,
    *,
    allow_restricted: bool = False,
) -> OperatorIdentity | ValidationFailure:
    """Validate an operator certificate against the CA.

    A caller that passes `allow_restricted` must check the identity's permissions.
    """
    if refused := check_path((certificate,), authority.certificate, verifier):
        return refused
    kinds = _OPERATOR_KINDS if allow_restricted else (CertificateKind.OPERATOR,)
    terms = _validate_issued(certificate, authority.certificate, kinds)
    if isinstance(terms, ValidationFailure):
        return terms
    try:
        name = parse_node_name(certificate.common_name or "")
    except Malformed as error:
        return _refused(ValidationRule.NAME, str(error), certificate)
    public_key = certificate.public_key or b""
    return OperatorIdentity(
        operator_id=OperatorId.of_public_key(public_key),
        name=name,
        public_key=public_key,
        serial=certificate.serial,
        window=certificate.window,
        permissions=terms.permissions or Permissions(),
    )


def validate_issuer(
    certificate: ParsedCertificate, authority: TrustedAuthority, verifier: Verifier
) -> IssuingRights | ValidationFailure:
    """Validate an invite or delegated issuer certificate and return its permissions."""
    if refused := check_path((certificate,), authority.certificate, verifier):
        return refused
    return _issuing_rights(certificate, authority)


def validate_node(
    chain: Sequence[ParsedCertificate],
    authority: TrustedAuthority,
    verifier: Verifier,
    *,
    known: IssuerCache | None = None,
) -> NodeIdentity | ValidationFailure:
    """Validate a (node, issuer) chain. The `known` cache must belong to the same CA."""
    # The issuer's rights are cached only once its part of the chain has been validated.
    rights = None
    if known is not None and len(chain) == 2 and known.authority is authority:
        _, issuer = chain
        rights = known.get(issuer)
    is_issuer_cached = rights is not None
    if refused := check_path(
        chain, authority.certificate, verifier, is_rest_known=is_issuer_cached
    ):
        return refused
    if len(chain) != 2:
        message = f"expected a node and an invite certificate, got a chain of {len(chain)}"
        return ValidationFailure(rule=ValidationRule.CHAIN_LENGTH, line=message)

    certificate, issuer = chain
    rights_or_failure = rights or _issuing_rights(issuer, authority)
    if isinstance(rights_or_failure, ValidationFailure):
        return rights_or_failure
    if known is not None and not is_issuer_cached and known.authority is authority:
        known.add(issuer, rights_or_failure)
    return _validate_leaf(certificate, issuer, rights_or_failure, authority)


def _validate_leaf(
    certificate: ParsedCertificate,
    issuer: ParsedCertificate,
    rights: IssuingRights,
    authority: TrustedAuthority,
) -> NodeIdentity | ValidationFailure:
    """Validate the node certificate after its path and issuer have passed."""
    terms = _validate_issued(certificate, issuer, (CertificateKind.NODE,))
    if isinstance(terms, ValidationFailure):
        return terms
    try:
        name, rack = parse_node_domain(certificate.alternative_names[0].value)
    except Malformed as error:
        return _refused(ValidationRule.NAME, str(error), certificate)
    # Path validation already checked the rack through name constraints.
    if refused := _check_node(certificate, terms, rights, name):
        return refused
    public_key = certificate.public_key or b""
    return NodeIdentity(
        node_id=NodeId.of_public_key(public_key),
        cluster_id=authority.cluster_id,
        name=name,
        rack=rack,
        roles=terms.roles,
        public_key=public_key,
        serial=certificate.serial,
        window=certificate.window,
        rights=rights,
    )


def _check_node(
    certificate: ParsedCertificate, terms: CertificateTerms, rights: IssuingRights, name: NodeName
) -> ValidationFailure | None:
    if certificate.common_name != name:
        return _refused(
            ValidationRule.NAME,
            f"common name differs from the alternative name {name!r}",
            certificate,
        )
    if not name.startswith(rights.terms.name_prefix):
        line = f"its name does not begin with {rights.terms.name_prefix!r}"
        return _refused(ValidationRule.NAME_PREFIX, line, certificate)
    extra = [role for role in terms.roles if role not in rights.terms.roles]
    if extra:
        line = f"has roles that its issuer cannot grant: {', '.join(extra)}"
        return _refused(ValidationRule.ROLES, line, certificate)
    return None


def _issuing_rights(
    certificate: ParsedCertificate, authority: TrustedAuthority
) -> IssuingRights | ValidationFailure:
    terms = _validate_issued(
        certificate, authority.certificate, (CertificateKind.INVITE, CertificateKind.ISSUER)
    )
    if isinstance(terms, ValidationFailure):
        return terms
    try:
        racks = tuple(parse_rack_domain(name.value) for name in certificate.permitted_names or ())
    except Malformed as error:
        return _refused(ValidationRule.RACK, str(error), certificate)
    if terms.kind is CertificateKind.INVITE and len(racks) != 1:
        return _refused(
            ValidationRule.RACK,
            f"an invite must name exactly one rack, not {len(racks)}",
            certificate,
        )
    return IssuingRights(
        kind=terms.kind,
        key_id=KeyId.of_public_key(certificate.public_key or b""),
        serial=certificate.serial,
        racks=racks,
        terms=terms,
        window=certificate.window,
    )


def _validate_issued(
    certificate: ParsedCertificate, issuer: ParsedCertificate, kinds: tuple[CertificateKind, ...]
) -> CertificateTerms | ValidationFailure:
    """Apply the checks common to all non-root certificates."""
    terms = _terms(certificate, kinds)
    if isinstance(terms, ValidationFailure):
        return terms
    if refused := _check_profile(certificate, terms.kind):
        return refused
    if certificate.authority_key_id is None:
        return _refused(ValidationRule.PROFILE, "has no authority key id", certificate)
    if not issuer.window.holds(certificate.window):
        return _refused(
            ValidationRule.LIFETIME, "validity period exceeds that of its issuer", certificate
        )
    return terms


def _terms(
    certificate: ParsedCertificate, kinds: tuple[CertificateKind, ...]
) -> CertificateTerms | ValidationFailure:
    try:
        terms = read_terms(certificate.private)
    except Malformed as error:
        return _refused(ValidationRule.TERMS, str(error), certificate)
    if terms.kind not in kinds:
        line = f"has kind {terms.kind}, expected {' or '.join(kinds)}"
        return _refused(ValidationRule.KIND, line, certificate)
    return terms


def _check_profile(
    certificate: ParsedCertificate, kind: CertificateKind
) -> ValidationFailure | None:
    """Return a rejection unless the certificate matches its kind's profile exactly."""
    profile = _PROFILES[kind]
    window = certificate.window
    if window.begin_unix_seconds > window.end_unix_seconds:
        return _refused(
            ValidationRule.LIFETIME, "validity period ends before it begins", certificate
        )
    names = certificate.alternative_names
    key_id = KeyId.of_public_key(certificate.public_key or b"")
    for is_met, field_name in (
        (0 < certificate.serial < 1 << _SERIAL_BITS_MAX, "serial number"),
        (certificate.is_ca is profile.is_ca, "basic constraints"),
        (certificate.path_length == profile.path_length, "path length"),
        (certificate.key_usages == profile.key_usages, "key usage"),
        (certificate.extended_key_usages == profile.extended_key_usages, "extended key usage"),
        (len(names) == profile.names_count, "number of names"),
        (all(name.form == DNS for name in names), "form of names"),
        ((certificate.permitted_names is not None) is profile.has_constraints, "constraints"),
        (certificate.excluded_names is None, "excluded names"),
        (certificate.subject_key_id == key_id, "subject key id"),
    ):
        if not is_met:
            line = f"invalid {field_name} for a certificate of kind {kind}"
            return _refused(ValidationRule.PROFILE, line, certificate)
    return None


def _refused(rule: ValidationRule, line: str, certificate: ParsedCertificate) -> ValidationFailure:
    return ValidationFailure(rule=rule, line=f"certificate of {shown_subject(certificate)}: {line}")

"""Certificate templates, which must match the profiles in `chains`.

A cluster's certificate *authority* (CA) signs operators, *invites* and *delegated issuers*. An
invite lets new nodes of one rack issue their own certificates, and an issuer lets a member renew
those of others. A `window` is a validity period.
"""

from collections.abc import Sequence

from cluster.base.errors import Misuse
from cluster.base.ids import KEY_BYTES, ClusterName, NodeName, RackId, Role
from cluster.base.signatures import RandomBytes
from cluster.identity.certificates import (
    CLIENT_AUTH_OID,
    DIGITAL_SIGNATURE,
    KEY_CERT_SIGN,
    SERVER_AUTH_OID,
    CertificateTemplate,
    ValidityPeriod,
)
from cluster.identity.extensions import (
    OPERATOR_USAGE_OID,
    CertificateKind,
    CertificateTerms,
    write_terms,
)
from cluster.identity.names import node_domain, rack_domain
from cluster.identity.permissions import Permissions

DAY_SECONDS = 86_400
AUTHORITY_LIFETIME_DAYS = 7305
"""Twenty years, longer than the hardware's service life."""
OPERATOR_LIFETIME_DAYS = 1826
INVITE_LIFETIME_DAYS = 730
"""Also bounds node certificates. Two years keeps renewal infrequent."""
BACKDATING_SECONDS = 3600
"""Tolerates clocks that are up to an hour behind."""
_SERIAL_BITS = 127
"""The highest bit is always set, so all serial numbers have the same length."""
RACKS_PER_ISSUER_MAX = 64


def window_from(now_unix_seconds: int, lifetime_days: int) -> ValidityPeriod:
    """Return a validity period from now, backdated by `BACKDATING_SECONDS`."""
    return ValidityPeriod(
        begin_unix_seconds=now_unix_seconds - BACKDATING_SECONDS,
        end_unix_seconds=now_unix_seconds + lifetime_days * DAY_SECONDS,
    )


def window_within(wanted: ValidityPeriod, issuer: ValidityPeriod) -> ValidityPeriod:
    """Clamp a validity period to the issuer's. Raises `Misuse` if they do not overlap."""
    begin = max(wanted.begin_unix_seconds, issuer.begin_unix_seconds)
    end = min(wanted.end_unix_seconds, issuer.end_unix_seconds)
    if begin > end:
        raise Misuse("validity period is outside of the issuer's")
    return ValidityPeriod(begin_unix_seconds=begin, end_unix_seconds=end)


def new_serial(random_bytes: RandomBytes) -> int:
    """Generate a serial number with 126 random bits."""
    random_bits = int.from_bytes(random_bytes(16), "big") >> 2
    return random_bits | (1 << (_SERIAL_BITS - 1))


def authority_template(
    name: ClusterName, *, public_key: bytes, serial: int, window: ValidityPeriod
) -> CertificateTemplate:
    """Return the template of a cluster CA, which signs operators, invites and issuers."""
    return CertificateTemplate(
        common_name=name,
        public_key=_checked_key(public_key),
        serial=serial,
        window=window,
        is_ca=True,
        path_length=1,
        key_usages=(KEY_CERT_SIGN,),
        private=write_terms(CertificateTerms(kind=CertificateKind.AUTHORITY)),
    )


def operator_template(
    name: NodeName,
    *,
    public_key: bytes,
    serial: int,
    window: ValidityPeriod,
    permissions: Permissions | None = None,
) -> CertificateTemplate:
    """Return the template of an operator certificate; by default an admin's."""
    terms = CertificateTerms(kind=CertificateKind.OPERATOR)
    if permissions is not None and permissions.is_restricted:
        terms = CertificateTerms(kind=CertificateKind.RESTRICTED_OPERATOR, permissions=permissions)
    elif permissions is not None and permissions.racks:
        raise Misuse("an admin key cannot be limited to racks")
    return CertificateTemplate(
        common_name=name,
        public_key=_checked_key(public_key),
        serial=serial,
        window=window,
        is_ca=False,
        key_usages=(DIGITAL_SIGNATURE,),
        extended_key_usages=(OPERATOR_USAGE_OID,),
        private=write_terms(terms),
    )


def invite_template(
    rack: RackId, *, terms: CertificateTerms, public_key: bytes, serial: int, window: ValidityPeriod
) -> CertificateTemplate:
    """Return the template of an invite: an intermediate CA limited to one rack."""
    if terms.kind is not CertificateKind.INVITE:
        raise Misuse(f"expected the terms of an invite, got {terms.kind}")
    return CertificateTemplate(
        common_name=f"invite to rack {rack}",
        public_key=_checked_key(public_key),
        serial=serial,
        window=window,
        is_ca=True,
        path_length=0,
        key_usages=(KEY_CERT_SIGN,),
        permitted_dns_names=(rack_domain(rack),),
        private=write_terms(terms),
    )


def issuer_template(
    racks: Sequence[RackId],
    *,
    roles: tuple[Role, ...],
    public_key: bytes,
    serial: int,
    window: ValidityPeriod,
) -> CertificateTemplate:
    """Return the template of a delegated issuer, which renews existing members of `racks`."""
    if not 1 <= len(racks) <= RACKS_PER_ISSUER_MAX:
        raise Misuse(f"an issuer must cover 1 to {RACKS_PER_ISSUER_MAX} racks, not {len(racks)}")
    return CertificateTemplate(
        common_name="renewals",
        public_key=_checked_key(public_key),
        serial=serial,
        window=window,
        is_ca=True,
        path_length=0,
        key_usages=(KEY_CERT_SIGN,),
        permitted_dns_names=tuple(rack_domain(rack) for rack in sorted(set(racks))),
        private=write_terms(CertificateTerms(kind=CertificateKind.ISSUER, roles=roles)),
    )


def node_template(
    name: NodeName,
    rack: RackId,
    *,
    roles: tuple[Role, ...],
    public_key: bytes,
    serial: int,
    window: ValidityPeriod,
) -> CertificateTemplate:
    """Return the template of a node's TLS client and server certificate."""
    return CertificateTemplate(
        common_name=name,
        public_key=_checked_key(public_key),
        serial=serial,
        window=window,
        is_ca=False,
        key_usages=(DIGITAL_SIGNATURE,),
        extended_key_usages=(SERVER_AUTH_OID, CLIENT_AUTH_OID),
        dns_names=(node_domain(name, rack),),
        private=write_terms(CertificateTerms(kind=CertificateKind.NODE, roles=roles)),
    )


def _checked_key(public_key: bytes) -> bytes:
    if len(public_key) != KEY_BYTES:
        raise Misuse(f"an Ed25519 public key has {KEY_BYTES} bytes, not {len(public_key)}")
    return public_key

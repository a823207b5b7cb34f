"""Builds clusters, invites and nodes for tests, and forges invalid certificates."""

import random
from collections.abc import Sequence
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from cluster.base.ids import RackId, Role, parse_cluster_name, parse_node_name
from cluster.identity.certificates import CertificateTemplate, ParsedCertificate
from cluster.identity.enrolment import (
    AuthorityKeys,
    InviteOptions,
    NodeKeys,
    OpenedInvite,
    create_authority,
    issue_invite,
    join,
    open_invite,
)
from cluster.identity.extensions import CertificateKind, CertificateTerms, write_terms
from cluster.identity.keyring import Ed25519Signer, read_certificate
from cluster.identity.templates import invite_template, node_template, window_from

NOW = 1_800_000_000
"""The fixed present time of these tests, in Unix seconds: a Friday in January 2027."""
HOUR = 3600
DAY = 86_400
R01 = RackId("r01")
R02 = RackId("r02")
POWER = Role("power")


class Lab:
    """A cluster authority with seeded randomness, so that the same seed gives the same keys."""

    def __init__(self, seed: int = 1, name: str = "lab", now: int = NOW) -> None:
        self.now = now
        self.random_bytes = random.Random(seed).randbytes
        self.keys: AuthorityKeys = create_authority(
            parse_cluster_name(name), now_unix_seconds=now, random_bytes=self.random_bytes
        )

    @property
    def root(self) -> ParsedCertificate:
        return self.keys.authority.certificate

    def new_signer(self) -> Ed25519Signer:
        return Ed25519Signer.generate(self.random_bytes)

    def invite(self, rack: RackId = R01, **options: Any) -> OpenedInvite:
        asked = InviteOptions(rack=rack, **{"ttl_seconds": DAY, **options})
        return open_invite(
            issue_invite(
                self.keys,
                asked,
                now_unix_seconds=self.now,
                random_bytes=self.random_bytes,
                seeds=(),
            )
        )

    def join(self, invite: OpenedInvite, name: str, now: int | None = None) -> NodeKeys:
        return join(
            invite,
            parse_node_name(name),
            now_unix_seconds=self.now if now is None else now,
            random_bytes=self.random_bytes,
        )

    def invite_plan(self, signer: Ed25519Signer, **terms: Any) -> CertificateTemplate:
        asked = {"roles": (POWER,), "admit_until_unix_seconds": NOW + DAY, **terms}
        return invite_template(
            R01,
            terms=CertificateTerms(kind=CertificateKind.INVITE, **asked),
            public_key=signer.public_key,
            serial=77,
            window=window_from(NOW, 730),
        )

    def node_plan(self, signer: Ed25519Signer, name: str = "gpu-17") -> CertificateTemplate:
        return node_template(
            parse_node_name(name),
            R01,
            roles=(POWER,),
            public_key=signer.public_key,
            serial=78,
            window=window_from(NOW, 730),
        )


def node_terms(**terms: Any) -> tuple[Any, ...]:
    return write_terms(CertificateTerms(kind=CertificateKind.NODE, **{"roles": (POWER,), **terms}))


def reissue(
    certificate: ParsedCertificate,
    signer: Ed25519Signer,
    *,
    drop: Sequence[type[x509.ExtensionType]] = (),
    add: Sequence[tuple[x509.ExtensionType, bool]] = (),
    named_like: ParsedCertificate | None = None,
    public_key: ec.EllipticCurvePublicKey | None = None,
) -> ParsedCertificate:
    """Return the certificate with changed extensions, name or key, and a new signature."""
    old = x509.load_der_x509_certificate(certificate.der)
    like = old if named_like is None else x509.load_der_x509_certificate(named_like.der)
    name = like.subject
    # In a self-signed certificate, the issuer must change together with the subject.
    is_self_issued = old.subject == old.issuer
    builder = x509.CertificateBuilder(
        issuer_name=name if is_self_issued else old.issuer,
        subject_name=name,
        public_key=public_key or old.public_key(),
        serial_number=old.serial_number,
        not_valid_before=old.not_valid_before_utc,
        not_valid_after=old.not_valid_after_utc,
    )
    for extension in old.extensions:
        if not isinstance(extension.value, tuple(drop)):
            builder = builder.add_extension(extension.value, extension.critical)
    for value, is_critical in add:
        builder = builder.add_extension(value, is_critical)
    key = serialization.load_pem_private_key(signer.to_pem(), password=None)
    return read_certificate(
        builder.sign(key, algorithm=None).public_bytes(serialization.Encoding.DER)
    )


def sign_with_ecdsa(certificate: ParsedCertificate) -> ParsedCertificate:
    """Return the certificate, signed by a new ECDSA key."""
    old = x509.load_der_x509_certificate(certificate.der)
    builder = x509.CertificateBuilder(
        issuer_name=old.issuer,
        subject_name=old.subject,
        public_key=old.public_key(),
        serial_number=old.serial_number,
        not_valid_before=old.not_valid_before_utc,
        not_valid_after=old.not_valid_after_utc,
    )
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    signed = builder.sign(ec.derive_private_key(7, ec.SECP256R1()), hashes.SHA256())
    return read_certificate(signed.public_bytes(serialization.Encoding.DER))


def with_altered_signature(certificate: ParsedCertificate) -> ParsedCertificate:
    """Return the certificate with one bit of its signature flipped."""
    der = bytearray(certificate.der)
    der[-40] ^= 1
    return read_certificate(bytes(der))

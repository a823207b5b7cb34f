"""Parsed certificates and certificate templates, independent of the cryptography library."""

from collections.abc import Mapping
from dataclasses import field
from types import MappingProxyType

from cluster.base.ids import KeyId
from cluster.base.structs import dataclass

ED25519_OID = "1.3.101.112"
"""Source: RFC 8410, section 3; key and signature share it."""

DIGITAL_SIGNATURE = "digital_signature"
KEY_CERT_SIGN = "key_cert_sign"
SERVER_AUTH_OID = "1.3.6.1.5.5.7.3.1"
CLIENT_AUTH_OID = "1.3.6.1.5.5.7.3.2"

DNS = "dns"
"""The one form of general name that our certificates use."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ValidityPeriod:
    """An inclusive validity period in Unix seconds."""

    begin_unix_seconds: int
    end_unix_seconds: int

    def holds(self, inner: ValidityPeriod) -> bool:
        """Whether this period contains `inner`."""
        return (
            self.begin_unix_seconds <= inner.begin_unix_seconds
            and inner.end_unix_seconds <= self.end_unix_seconds
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneralName:
    """An X.509 general name; `value` is empty for unsupported forms."""

    form: str
    value: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivateExtension:
    """A non-standard X.509 extension."""

    oid: str
    value: bytes
    is_critical: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ParsedCertificate:
    """A parsed certificate that has not been validated."""

    der: bytes = field(repr=False)
    signed_part: bytes = field(repr=False)
    signature: bytes = field(repr=False)
    version: int
    """3 for X.509v3."""
    serial: int
    subject: bytes = field(repr=False)
    """The whole name in DER, compared byte by byte."""
    issuer: bytes = field(repr=False)
    common_name: str | None
    window: ValidityPeriod
    public_key: bytes | None = field(repr=False)
    """None where the key is not an Ed25519 key."""
    signature_algorithm: str
    """An OID in dotted form."""
    has_matching_algorithms: bool
    """Whether the inner and outer signature algorithms match."""
    is_ca: bool | None
    """None without basic constraints."""
    path_length: int | None
    key_usages: tuple[str, ...] | None
    """Sorted; None without the extension, which then restricts nothing."""
    extended_key_usages: tuple[str, ...] | None
    alternative_names: tuple[GeneralName, ...]
    permitted_names: tuple[GeneralName, ...] | None
    """None without name constraints, or where they only exclude."""
    excluded_names: tuple[GeneralName, ...] | None
    subject_key_id: bytes | None
    authority_key_id: bytes | None
    unknown_critical: tuple[str, ...]
    """OIDs of critical extensions that are none of the above."""
    private: Mapping[str, PrivateExtension] = field(default_factory=lambda: MappingProxyType({}))


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateTemplate:
    """A certificate template. Issuer name and key ID are filled in when signing."""

    common_name: str
    public_key: bytes = field(repr=False)
    serial: int
    window: ValidityPeriod
    is_ca: bool
    path_length: int | None = None
    key_usages: tuple[str, ...]
    extended_key_usages: tuple[str, ...] = ()
    dns_names: tuple[str, ...] = ()
    permitted_dns_names: tuple[str, ...] = ()
    private: tuple[PrivateExtension, ...] = ()

    @property
    def key_id(self) -> KeyId:
        """The subject key ID, also used as the subject name's serialNumber."""
        return KeyId.of_public_key(self.public_key)

"""Converts certificates to and from `cryptography`, of which this is the only importer."""

import datetime
from collections.abc import Iterator
from functools import lru_cache
from types import MappingProxyType

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.x509.oid import NameOID

from cluster.identity import der, sodium
from cluster.identity.certificates import (
    DIGITAL_SIGNATURE,
    DNS,
    KEY_CERT_SIGN,
    CertificateTemplate,
    GeneralName,
    ParsedCertificate,
    PrivateExtension,
    ValidityPeriod,
)

__all__ = ["Ed25519PrivateKey", "InvalidSignature", "serialization", "sodium", "x509"]

_USAGES = (
    DIGITAL_SIGNATURE,
    "content_commitment",
    "key_encipherment",
    "data_encipherment",
    "key_agreement",
    KEY_CERT_SIGN,
    "crl_sign",
)
_FORMS: dict[type[x509.GeneralName], str] = {
    x509.DirectoryName: "directory",
    x509.IPAddress: "ip",
    x509.OtherName: "other",
    x509.RegisteredID: "registered-id",
    x509.RFC822Name: "email",
    x509.UniformResourceIdentifier: "uri",
}
ERRORS = (
    ValueError,
    TypeError,
    OverflowError,
    UnsupportedAlgorithm,
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
    # Oddities such as a zero serial cause warnings, which may be configured to raise. Validation
    # rejects the same certificates otherwise.
    Warning,
)


read_public_key = lru_cache(maxsize=4096)(Ed25519PublicKey.from_public_bytes)
"""Cached because parsing a key is a sixth of the cost of verification."""


def builder_of(
    template: CertificateTemplate, issuer: ParsedCertificate | None
) -> x509.CertificateBuilder:
    """Return a builder for the template; self-issued if there is no issuer."""
    subject = x509.Name(
        [
            x509.NameAttribute(NameOID.COMMON_NAME, template.common_name),
            # Keeps subjects unique among invites for one rack and clusters with one name.
            x509.NameAttribute(NameOID.SERIAL_NUMBER, template.key_id.hex()),
        ]
    )
    if issuer is None:
        issuer_name = subject
        issuer_key_id = bytes(template.key_id)
    else:
        issuer_name = x509.load_der_x509_certificate(issuer.der).subject
        issuer_key_id = issuer.subject_key_id or b""
    builder = x509.CertificateBuilder(
        issuer_name=issuer_name,
        subject_name=subject,
        public_key=Ed25519PublicKey.from_public_bytes(template.public_key),
        serial_number=template.serial,
        not_valid_before=_to_date(template.window.begin_unix_seconds),
        not_valid_after=_to_date(template.window.end_unix_seconds),
    )
    for extension, is_critical in _extensions(template, issuer_key_id):
        builder = builder.add_extension(extension, critical=is_critical)
    return builder


def _extensions(
    template: CertificateTemplate, issuer_key_id: bytes
) -> Iterator[tuple[x509.ExtensionType, bool]]:
    """Yield the template's extensions, each with whether it is critical."""
    yield x509.BasicConstraints(ca=template.is_ca, path_length=template.path_length), True
    usages = {name: name in template.key_usages for name in _USAGES}
    yield x509.KeyUsage(**usages, encipher_only=False, decipher_only=False), True
    if template.extended_key_usages:
        oids = [x509.ObjectIdentifier(oid) for oid in template.extended_key_usages]
        yield x509.ExtendedKeyUsage(oids), False
    if template.permitted_dns_names:
        permitted = [x509.DNSName(name) for name in template.permitted_dns_names]
        yield x509.NameConstraints(permitted_subtrees=permitted, excluded_subtrees=None), True
    if template.dns_names:
        yield (
            x509.SubjectAlternativeName([x509.DNSName(name) for name in template.dns_names]),
            False,
        )
    yield x509.SubjectKeyIdentifier(bytes(template.key_id)), False
    yield (
        x509.AuthorityKeyIdentifier(
            key_identifier=issuer_key_id,
            authority_cert_issuer=None,
            authority_cert_serial_number=None,
        ),
        False,
    )
    for private in template.private:
        oid = x509.ObjectIdentifier(private.oid)
        yield x509.UnrecognizedExtension(oid, private.value), private.is_critical


class _Extensions:
    """Collects a certificate's parsed extensions."""

    def __init__(self, extensions: x509.Extensions) -> None:
        self.constraints: x509.BasicConstraints | None = None
        self.key_usages: tuple[str, ...] | None = None
        self.extended_key_usages: tuple[str, ...] | None = None
        self.alternative_names: tuple[GeneralName, ...] = ()
        self.permitted_names: tuple[GeneralName, ...] | None = None
        self.excluded_names: tuple[GeneralName, ...] | None = None
        self.subject_key_id: bytes | None = None
        self.authority_key_id: bytes | None = None
        self.unknown_critical: list[str] = []
        self.private: dict[str, PrivateExtension] = {}
        for extension in extensions:
            self._read(extension)

    def _read(self, extension: x509.Extension[x509.ExtensionType]) -> None:
        value = extension.value
        # `isinstance` is ten times slower on these ABC-derived classes, which have no subclasses.
        if type(value) is x509.BasicConstraints:
            self.constraints = value
        elif type(value) is x509.KeyUsage:
            self.key_usages = tuple(sorted(name for name in _USAGES if getattr(value, name)))
        elif type(value) is x509.ExtendedKeyUsage:
            self.extended_key_usages = tuple(oid.dotted_string for oid in value)
        elif type(value) is x509.SubjectAlternativeName:
            self.alternative_names = tuple(_general_name(name) for name in value)
        elif type(value) is x509.NameConstraints:
            self.permitted_names = _general_names(value.permitted_subtrees)
            self.excluded_names = _general_names(value.excluded_subtrees)
        elif type(value) is x509.SubjectKeyIdentifier:
            self.subject_key_id = value.digest
        elif type(value) is x509.AuthorityKeyIdentifier:
            self.authority_key_id = _authority_key_id(value)
        else:
            oid = extension.oid.dotted_string
            if extension.critical:
                self.unknown_critical.append(oid)
            if type(value) is x509.UnrecognizedExtension:
                self.private[oid] = PrivateExtension(
                    oid=oid, value=value.value, is_critical=extension.critical
                )


def parse(certificate: x509.Certificate, data: bytes) -> ParsedCertificate:
    """Convert a certificate, of which `data` is the DER encoding."""
    signed_part = certificate.tbs_certificate_bytes
    extensions = _Extensions(certificate.extensions)
    constraints = extensions.constraints
    has_matching_algorithms, issuer, subject = _read_outline(data, signed_part)
    return ParsedCertificate(
        der=data,
        signed_part=signed_part,
        signature=certificate.signature,
        version=certificate.version.value + 1,
        serial=certificate.serial_number,
        subject=subject,
        issuer=issuer,
        common_name=_common_name(certificate.subject),
        window=ValidityPeriod(
            begin_unix_seconds=int(certificate.not_valid_before_utc.timestamp()),
            end_unix_seconds=int(certificate.not_valid_after_utc.timestamp()),
        ),
        public_key=public_key_of(certificate),
        signature_algorithm=certificate.signature_algorithm_oid.dotted_string,
        has_matching_algorithms=has_matching_algorithms,
        is_ca=constraints.ca if constraints else None,
        path_length=constraints.path_length if constraints else None,
        key_usages=extensions.key_usages,
        extended_key_usages=extensions.extended_key_usages,
        alternative_names=extensions.alternative_names,
        permitted_names=extensions.permitted_names,
        excluded_names=extensions.excluded_names,
        subject_key_id=extensions.subject_key_id,
        authority_key_id=extensions.authority_key_id,
        unknown_critical=tuple(extensions.unknown_critical),
        private=MappingProxyType(extensions.private),
    )


def _common_name(subject: x509.Name) -> str | None:
    names = subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    if len(names) != 1:
        return None
    value = names[0].value
    return value if isinstance(value, str) else None


def public_key_of(certificate: x509.Certificate) -> bytes | None:
    try:
        key = certificate.public_key()
    except UnsupportedAlgorithm:
        return None
    return key.public_bytes_raw() if isinstance(key, Ed25519PublicKey) else None


def _read_outline(data: bytes, signed_part: bytes) -> tuple[bool, bytes, bytes]:
    """Return whether both signature algorithm fields match, and the raw issuer and subject.

    Only the inner field is signed, and the library re-encodes names (RFC 5280, 4.1 and 4.1.1.2).
    """
    _, offset, _ = der.read_element(signed_part, 0)
    tag, _, end = der.read_element(signed_part, offset)
    if tag == 0xA0:  # the version, which only v1 leaves out; the serial number follows
        _, _, end = der.read_element(signed_part, end)
    fields: list[bytes] = []
    for _ in ("algorithm", "issuer", "validity", "subject"):
        begin = end
        _, _, end = der.read_element(signed_part, begin)
        fields.append(signed_part[begin:end])
    algorithm, issuer, _, subject = fields
    _, offset, _ = der.read_element(data, 0)
    outer = offset + len(signed_part)
    _, _, outer_end = der.read_element(data, outer)
    return data[outer:outer_end] == algorithm, issuer, subject


def _authority_key_id(extension: x509.AuthorityKeyIdentifier) -> bytes | None:
    # An issuer named by name and serial is unsupported; an empty ID matches no key.
    return b"" if extension.authority_cert_issuer is not None else extension.key_identifier


def _general_names(names: list[x509.GeneralName] | None) -> tuple[GeneralName, ...] | None:
    return None if names is None else tuple(_general_name(name) for name in names)


def _general_name(name: x509.GeneralName) -> GeneralName:
    if isinstance(name, x509.DNSName):
        return GeneralName(form=DNS, value=name.value)
    return GeneralName(form=_FORMS.get(type(name), "unknown"), value="")


def _to_date(unix_seconds: int) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(unix_seconds, tz=datetime.UTC)

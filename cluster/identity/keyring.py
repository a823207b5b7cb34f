"""Ed25519 and X.509 primitives.

Unparsable input raises `Malformed`. Private keys never appear in a `repr` or an error.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from cluster.base.errors import Malformed, Misuse
from cluster.base.ids import KEY_BYTES, KeyId
from cluster.base.signatures import RandomBytes
from cluster.identity.certificates import CertificateTemplate, ParsedCertificate

if TYPE_CHECKING:
    from cluster.identity import x509 as _x509
else:

    class _OnFirstUse:
        """The libraries take 10 MiB, which an agent without a cluster does not need."""

        def __getattr__(self, name: str) -> object:
            return getattr(import_module("cluster.identity.x509"), name)

    _x509 = _OnFirstUse()

CERTIFICATE_BYTES_MAX = 8192
"""Bounds parsing of untrusted input. Cluster certificates have 400 to 700 bytes."""


class Ed25519Signer:
    """An Ed25519 private key."""

    __slots__ = ("_private", "_public_key")

    def __init__(self, private: _x509.Ed25519PrivateKey) -> None:
        self._private = private
        self._public_key = private.public_key().public_bytes_raw()

    @classmethod
    def generate(cls, random_bytes: RandomBytes) -> Ed25519Signer:
        """Generate a key from 32 random bytes."""
        return cls.from_seed(random_bytes(KEY_BYTES))

    @classmethod
    def from_seed(cls, seed: bytes) -> Ed25519Signer:
        """Derive a key from a 32-byte seed, or raise `Malformed`."""
        if len(seed) != KEY_BYTES:
            raise Malformed(f"private key has {len(seed)} bytes, expected {KEY_BYTES}")
        return cls(_x509.Ed25519PrivateKey.from_private_bytes(seed))

    @classmethod
    def from_pem(cls, pem: bytes) -> Ed25519Signer:
        """Load an unencrypted PEM Ed25519 key, or raise `Malformed`."""
        try:
            private = _x509.serialization.load_pem_private_key(pem, password=None)
        except _x509.ERRORS:
            raise Malformed("not a private key in PEM without a password") from None
        if not isinstance(private, _x509.Ed25519PrivateKey):
            raise Malformed("private key is not an Ed25519 key")
        return cls(private)

    @property
    def public_key(self) -> bytes:
        """The 32-byte public key."""
        return self._public_key

    def sign(self, message: bytes) -> bytes:
        """Return the deterministic 64-byte signature."""
        return self._private.sign(message)

    def to_pem(self) -> bytes:
        """Export the private key as unencrypted PKCS #8 PEM."""
        return self._private.private_bytes(
            _x509.serialization.Encoding.PEM,
            _x509.serialization.PrivateFormat.PKCS8,
            _x509.serialization.NoEncryption(),
        )

    def to_seed(self) -> bytes:
        """Export the private seed, as stored in invite tokens."""
        return self._private.private_bytes_raw()

    def issue(
        self, template: CertificateTemplate, issuer: ParsedCertificate | None = None
    ) -> ParsedCertificate:
        """Sign a certificate, self-signed without `issuer`. A bad template raises `Misuse`."""
        try:
            certificate = _x509.builder_of(template, issuer).sign(self._private, algorithm=None)
        except _x509.ERRORS as error:
            raise Misuse(f"invalid certificate template: {error}") from None
        return read_certificate(certificate.public_bytes(_x509.serialization.Encoding.DER))

    def __repr__(self) -> str:
        return f"Ed25519Signer({KeyId.of_public_key(self._public_key).short}...)"


class Ed25519Verifier:
    """Verifies Ed25519 signatures."""

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        """Whether the signature is valid. Never raises."""
        if _x509.sodium.is_good(public_key=public_key, signature=signature, message=message):
            return True
        # A rejection by libsodium is inconclusive (see `sodium`), so OpenSSL decides.
        try:
            _x509.read_public_key(public_key).verify(signature, message)
        except (_x509.InvalidSignature, *_x509.ERRORS):
            return False
        return True


def read_certificate(data: bytes) -> ParsedCertificate:
    """Parse a DER certificate without validating it, or raise `Malformed`."""
    if len(data) > CERTIFICATE_BYTES_MAX:
        raise Malformed(
            f"certificate has {len(data)} bytes; at most {CERTIFICATE_BYTES_MAX} allowed"
        )
    try:
        return _x509.parse(_x509.x509.load_der_x509_certificate(data), data)
    except _x509.ERRORS:
        raise Malformed("not a certificate that can be read") from None


def read_certified_key(data: bytes) -> bytes | None:
    """Extract only the public key, 20 times faster than a full parse, or raise `Malformed`."""
    try:
        return _x509.public_key_of(_x509.x509.load_der_x509_certificate(data))
    except _x509.ERRORS:
        raise Malformed("not a certificate that can be read") from None


def read_certificates_pem(pem: bytes) -> tuple[ParsedCertificate, ...]:
    """Parse one or more PEM certificates in file order, or raise `Malformed`."""
    try:
        certificates = _x509.x509.load_pem_x509_certificates(pem)
        encoded = [
            certificate.public_bytes(_x509.serialization.Encoding.DER)
            for certificate in certificates
        ]
    except _x509.ERRORS:
        raise Malformed("not certificates in PEM") from None
    return tuple(read_certificate(data) for data in encoded)


def write_certificates_pem(*certificates: ParsedCertificate) -> bytes:
    """Encode certificates as PEM."""
    return b"".join(
        _x509.x509.load_der_x509_certificate(certificate.der).public_bytes(
            _x509.serialization.Encoding.PEM
        )
        for certificate in certificates
    )

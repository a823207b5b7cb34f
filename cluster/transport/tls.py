"""Mutual TLS contexts that trust only the cluster CA.

TLS proves only possession of a certified key. The roster then checks identity and admission from
the hello frame, whose certificate must match the connection's. Host names and expiry are not
checked here: a node with an expired certificate must stay reachable so that its power is counted.
"""

import ssl
from pathlib import Path

from cluster.base.errors import Malformed
from cluster.base.files import NODE_CHAIN, NODE_KEY, CredentialsError
from cluster.base.ids import NodeId
from cluster.identity.chains import TrustedAuthority
from cluster.identity.keyring import read_certified_key

NO_CHECK_TIME = 0x200000
"""Source: openssl/x509_vfy.h, X509_V_FLAG_NO_CHECK_TIME; the ssl module has no name for it."""

KEY_EXCHANGE = "X25519"
"""Pinned because system defaults may prefer a curve three times as costly, slowing mass joins. A
system that forbids X25519 also forbids Ed25519 certificates.
"""


def server_context(folder: Path, authority: TrustedAuthority) -> ssl.SSLContext:
    """Build the server context from an identity directory, or raise `CredentialsError`."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, folder, authority)
    context.num_tickets = 0  # tickets cost a quarter of a handshake and are never used
    return context


def client_context(folder: Path, authority: TrustedAuthority) -> ssl.SSLContext:
    """Build the client context from an identity directory, or raise `CredentialsError`."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, folder, authority)


def node_id_of(certificate: bytes | None) -> NodeId | None:
    """Return the node ID of a TLS peer certificate, or None for a non-Ed25519 key.

    Raises:
        Malformed: the certificate is missing or unparsable.
    """
    if not certificate:
        raise Malformed("peer sent no certificate")
    key = read_certified_key(certificate)
    return None if key is None else NodeId.of_public_key(key)


def _context(protocol: int, folder: Path, authority: TrustedAuthority) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags = ssl.VerifyFlags(
        context.verify_flags | NO_CHECK_TIME | ssl.VerifyFlags.VERIFY_X509_STRICT
    )
    context.load_verify_locations(cadata=authority.certificate.der)
    # OpenSSL before 3 prefers X25519 anyway; from 3.5 it is part of a post-quantum exchange.
    if (3,) <= ssl.OPENSSL_VERSION_INFO < (3, 5):
        context.set_ecdh_curve(KEY_EXCHANGE)
    try:
        context.load_cert_chain(folder / NODE_CHAIN, folder / NODE_KEY)
    except OSError as error:  # includes ssl.SSLError
        reason = error.strerror or "cannot be used"
        raise CredentialsError(f"{folder}: TLS cannot use key and certificate: {reason}") from None
    return context

"""How two nodes of one cluster meet over TLS: contexts that trust the cluster's authority alone.

Its own file so that the settings, which are the security of every stream, stand on one screen. TLS
proves that the peer holds a key that the authority's invites have certified, and nothing else: who
that is, whether it was admitted and whether its time has ended is judged afterwards (`roster`),
from the certificates of its hello, the first of which must be that of the connection. Hence no
check of host names, and no check of time: a certificate that has ended must not cut a node off (its
power still has to be counted). It must not know sockets: the contexts serve trio and the standard
library alike.
"""

import ssl
from contextlib import suppress
from pathlib import Path

from cluster.base.errors import Malformed
from cluster.base.files import NODE_CHAIN, NODE_KEY, IdentityUnusable
from cluster.base.ids import NodeId
from cluster.identity.chains import TrustedAuthority
from cluster.identity.keyring import read_certified_key

NO_CHECK_TIME = 0x200000
"""Source: openssl/x509_vfy.h, X509_V_FLAG_NO_CHECK_TIME; the ssl module has no name for it."""

KEY_EXCHANGE = "X25519"
"""Said, since a machine's settings may put a curve first that costs three times as much, and a node
by which a whole rack joins meets everybody. Who refuses this one refuses our certificates too."""


def server_context(folder: Path, authority: TrustedAuthority) -> ssl.SSLContext:
    """For the node that is called; `folder` is the node's own identity folder.

    Raises:
        IdentityUnusable: TLS cannot use what lies there.
    """
    context = _context(ssl.PROTOCOL_TLS_SERVER, folder, authority)
    context.num_tickets = 0  # a quarter of a handshake, for sessions that nobody resumes
    return context


def client_context(folder: Path, authority: TrustedAuthority) -> ssl.SSLContext:
    """For the node that calls; otherwise the same."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, folder, authority)


def node_id_of(certificate: bytes | None) -> NodeId | None:
    """Whose certificate it is, of a peer whose key TLS has seen; None for another kind of key.

    Raises:
        Malformed: there is none, or it cannot be read.
    """
    if not certificate:
        raise Malformed("a peer without a certificate")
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
    # Before 3 it comes first by itself; from 3.5 on it is part of a post-quantum exchange.
    if (3,) <= ssl.OPENSSL_VERSION_INFO < (3, 5):
        with suppress(ssl.SSLError):  # Python 3.11.2, which is Debian's, takes older curves only
            context.set_ecdh_curve(KEY_EXCHANGE)
    try:
        context.load_cert_chain(folder / NODE_CHAIN, folder / NODE_KEY)
    except OSError as error:  # of which ssl.SSLError is one
        reason = error.strerror or "cannot be used"
        raise IdentityUnusable(f"{folder}: TLS cannot use key and certificate: {reason}") from None
    return context

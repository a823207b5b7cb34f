"""Certificates that are alike: one of an invite's nodes is judged, the others are compared with it.

Its own file because an invite brings a rack of nodes whose certificates differ only in what is a
node's own, and to read and judge each as if it were the first was a third of what joining costs. A
certificate that was found good is cut where those few values stand. The next one of the same length
is cut in the same places: where all between them is the same to the last byte, only the values are
left to be judged. It only ever says yes. Whatever is not alike, or has a value that is not plain,
goes the long way (`chains`), whose word counts (`tests/unit/cluster/identity/test_certificate_cache.py` changes every byte).

Source: RFC 5280, sections 4.1 and 4.2.1; RFC 8410, section 4.
"""

import re
from datetime import UTC, datetime
from functools import lru_cache
from itertools import pairwise
from struct import Struct

from cluster.base.errors import Malformed
from cluster.base.ids import KEY_BYTES, KEY_ID_BYTES, NodeId, NodeName, parse_node_name
from cluster.base.signatures import SIGNATURE_BYTES, Verifier
from cluster.base.structs import dataclass, replace
from cluster.identity.certificates import CertificateFacts, Window
from cluster.identity.chains import NodeIdentity
from cluster.identity.der import SEQUENCE, UTF8_TEXT, read_element, write_element
from cluster.identity.names import node_domain

_MOLDS_MAX = 256
"""One for each invite and each length of a name and of a serial number."""
_SIGNED_AT = 4
"""Where the signed part begins, in a certificate of 256 bytes to 64 kB."""
_SIGNATURE_HEAD = bytes.fromhex("300506032b6570034100")
_SIGNED_END = -SIGNATURE_BYTES - len(_SIGNATURE_HEAD)
_COMMON_NAME = bytes.fromhex("0603550403")
_KEY_NAME_HEAD = bytes.fromhex("3129302706035504051320")
"""A subject also names its key, in hexadecimal."""
_KEY_NAME_CHARACTERS = 2 * KEY_ID_BYTES
_KEY_HEAD = bytes.fromhex("302a300506032b6570032100")
_ALTERNATIVE_NAME = bytes.fromhex("0603551d11")
_KEY_ID_HEAD = bytes.fromhex("30190603551d0e04120410")
_SET, _OCTETS, _DNS_NAME = 0x31, 0x04, 0x82

_LIFETIME = re.compile(rb"\x30\x1e\x17\x0d([0-4][0-9]{11})Z\x17\x0d([0-4][0-9]{11})Z")
"""Two times as YYMMDDhhmmssZ, up to 2049. Source: RFC 5280, section 4.1.2.5.1."""


class Likeness:
    """Remembers what the certificates of each invite's nodes look like."""

    def __init__(self, verifier: Verifier) -> None:
        self._verifier = verifier
        self._molds: dict[tuple[bytes, int, bytes], _Mold] = {}

    def judge(self, node_der: bytes, issuer_der: bytes) -> NodeIdentity | None:
        """Who a node is, from its certificate and its issuer's; None says nothing."""
        mold = self._molds.get(_shape(node_der, issuer_der))
        identity = None if mold is None else mold.read(node_der)
        if mold is None or identity is None:
            return None
        is_signed = self._verifier.verify(
            public_key=mold.issuer_key,
            signature=node_der[-SIGNATURE_BYTES:],
            message=node_der[_SIGNED_AT:_SIGNED_END],
        )
        return identity if is_signed else None

    def keep(
        self, node: CertificateFacts, issuer: CertificateFacts, identity: NodeIdentity
    ) -> None:
        """A node's certificate has proved who it is, the long way."""
        mold = _mold_of(node, issuer, identity)
        if mold is not None:
            if len(self._molds) >= _MOLDS_MAX:
                self._molds.clear()
            self._molds[_shape(node.der, issuer.der)] = mold


def _shape(node_der: bytes, issuer_der: bytes) -> tuple[bytes, int, bytes]:
    """Issuer, length, and length of the serial number: the same for all that are cut alike."""
    return issuer_der, len(node_der), node_der[14:15]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Mold:
    """A certificate that was judged, cut into what it shares and what is its node's own."""

    identity: NodeIdentity
    issuer_key: bytes
    cut: Struct
    shared: tuple[bytes, ...]

    def read(self, data: bytes) -> NodeIdentity | None:
        """Who a certificate of this shape is about; its signature was not looked at."""
        parts = self.cut.unpack(data)
        if parts[::2] != self.shared:
            return None
        serial, lifetime, name, key_name, key, name_again, key_id = parts[1::2]
        window, node_id = _read_lifetime(lifetime), NodeId.of_public_key(key)
        rights = self.identity.rights
        if (
            # Positive, and in its shortest form: a byte of zeros only where a high bit follows.
            int.from_bytes(serial[:2], "big", signed=True) < 0x80
            or window is None
            or not rights.window.holds(window)
            or name != name_again
            or key_id != node_id
            or key_name != key_id.hex().encode()
        ):
            return None
        plain_name = _read_name(name)
        if plain_name is None or not plain_name.startswith(rights.terms.name_prefix):
            return None
        return replace(
            self.identity,
            node_id=node_id,
            name=plain_name,
            public_key=key,
            serial=int.from_bytes(serial, "big"),
            window=window,
        )


def _read_name(text: bytes) -> NodeName | None:
    try:
        return parse_node_name(text.decode("ascii"))
    except (Malformed, UnicodeDecodeError):
        return None


@lru_cache(maxsize=256)  # a rack that is switched on joins within a second
def _read_lifetime(data: bytes) -> Window | None:
    """Begin and end, where both are times that exist, in this order."""
    written = _LIFETIME.fullmatch(data)
    if written is None:
        return None
    try:
        begin, end = (_read_time(one.decode()) for one in written.groups())
    except ValueError:
        return None  # the 31st of a month that has none
    return Window(begin_unix_seconds=begin, end_unix_seconds=end) if begin <= end else None


def _read_time(text: str) -> int:
    year, month, day, hour, minute, second = (int(text[at : at + 2]) for at in range(0, 12, 2))
    return int(datetime(2000 + year, month, day, hour, minute, second, tzinfo=UTC).timestamp())


def _mold_of(
    node: CertificateFacts, issuer: CertificateFacts, identity: NodeIdentity
) -> _Mold | None:
    """What others may be compared with; None where it is not built as our certificates are."""
    data = node.der
    try:
        places = _find_own(data, identity)
    except (Malformed, ValueError, KeyError):
        return None
    if places != sorted(places) or data[_SIGNED_END:-SIGNATURE_BYTES] != _SIGNATURE_HEAD:
        return None
    ends = (0, *(at for place in places for at in place), len(data) - SIGNATURE_BYTES)
    lengths = (end - begin for begin, end in pairwise(ends))
    cut = Struct("".join(f"{length}s" for length in lengths) + f"{SIGNATURE_BYTES}x")
    mold = _Mold(
        identity=identity,
        issuer_key=issuer.public_key or b"",
        cut=cut,
        shared=cut.unpack(data)[::2],
    )
    return mold if mold.read(data) == identity else None


def _find_own(data: bytes, identity: NodeIdentity) -> list[tuple[int, int]]:
    """Where a node's own values begin and end, in the order of `_Mold.read`.

    Each is found by walking from element to element: what a stranger writes into an extension of
    its own may look like any of them.

    Raises:
        Malformed, ValueError, KeyError: one is not where it belongs, or is written in another way.
    """
    name, key_id = identity.name.encode(), identity.node_id
    domain = node_domain(identity.name, identity.rack).encode()
    signed_part, *_ = _elements(data, _SIGNED_AT, len(data))
    _, serial, _, _, lifetime, subject, key, extensions = _elements(data, *signed_part[1:])
    if data[subject[0] : subject[2]] != _write_subject(name, key_id):
        raise ValueError("another subject")
    if data[key[0] : key[2]] != _KEY_HEAD + identity.public_key:
        raise ValueError("another kind of key")
    (listed,) = _elements(data, *extensions[1:])
    ends = {data[begin:end]: end for begin, _, end in _elements(data, *listed[1:])}
    name_end = subject[2] - _KEY_NAME_CHARACTERS - len(_KEY_NAME_HEAD)
    domain_at = ends[_write_alternative_name(domain)] - len(domain)
    key_id_end = ends[_KEY_ID_HEAD + key_id]
    return [
        serial[1:],
        (lifetime[0], lifetime[2]),
        (name_end - len(name), name_end),
        (subject[2] - _KEY_NAME_CHARACTERS, subject[2]),
        (key[2] - KEY_BYTES, key[2]),
        (domain_at, domain_at + len(name)),
        (key_id_end - KEY_ID_BYTES, key_id_end),
    ]


def _elements(data: bytes, at: int, end: int) -> list[tuple[int, int, int]]:
    """Where each element between two places begins, where its content does, and where it ends."""
    found: list[tuple[int, int, int]] = []
    while at < end:
        _, content_at, next_at = read_element(data, at)
        found.append((at, content_at, next_at))
        at = next_at
    return found


def _write_subject(name: bytes, key_id: bytes) -> bytes:
    common_name = write_element(SEQUENCE, _COMMON_NAME + write_element(UTF8_TEXT, name))
    key_name = _KEY_NAME_HEAD + key_id.hex().encode()
    return write_element(SEQUENCE, write_element(_SET, common_name) + key_name)


def _write_alternative_name(domain: bytes) -> bytes:
    names = write_element(SEQUENCE, write_element(_DNS_NAME, domain))
    return write_element(SEQUENCE, _ALTERNATIVE_NAME + write_element(_OCTETS, names))

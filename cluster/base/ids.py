"""Identifiers and name validation.

Node, cluster and operator IDs are public key hashes. Names are lower case because they appear in
the DNS names of certificates.
"""

import re
from functools import lru_cache
from typing import NewType, Self

from cluster.base.errors import Malformed, Misuse

KEY_BYTES = 32
"""An Ed25519 public key, and the seed of a private one. Source: RFC 8032, section 5.1.5."""
KEY_ID_BYTES = 16
"""Truncated SHA-256. Impersonation needs a second preimage, which takes 2**128 attempts."""
SHORT_CHARACTERS = 8

NODE_NAME_CHARACTERS_MAX = 63
"""X.509 limits a common name to 64 characters (RFC 5280, appendix A, ub-common-name)."""
CLUSTER_NAME_CHARACTERS_MAX = 32
RACK_CHARACTERS_MAX = 32
ROLE_CHARACTERS_MAX = 24
ROLES_MAX = 8

ClusterName = NewType("ClusterName", str)
NodeName = NewType("NodeName", str)
NamePrefix = NewType("NamePrefix", str)
RackId = NewType("RackId", str)
Role = NewType("Role", str)

ANY_NAME = NamePrefix("")
"""The prefix of every name."""

POWER = Role("power")
"""May hold shares of the rack's power and raise its cap within them."""
WORK = Role("work")
"""May run jobs from other nodes."""

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_ROLE = re.compile(r"[a-z][a-z0-9-]*")
_PREFIX = re.compile(r"[a-z0-9][a-z0-9.-]*")


class KeyId(bytes):
    """The first 16 bytes of the SHA-256 of an Ed25519 public key; ordered as bytes."""

    __slots__ = ()

    def __new__(cls, value: bytes) -> Self:
        """Raise `Misuse` if the length is wrong."""
        if len(value) != KEY_ID_BYTES:
            raise Misuse(f"a key id has {KEY_ID_BYTES} bytes, not {len(value)}")
        return super().__new__(cls, value)

    @classmethod
    def of_public_key(cls, public_key: bytes) -> Self:
        """Derive the ID from a public key."""
        if len(public_key) != KEY_BYTES:
            raise Misuse(f"an Ed25519 public key has {KEY_BYTES} bytes, not {len(public_key)}")
        import hashlib  # imported late: most commands need no OpenSSL

        return cls(hashlib.sha256(public_key).digest()[:KEY_ID_BYTES])

    @classmethod
    def from_wire(cls, value: object) -> Self:
        """Validate an ID received from a peer, or raise `Malformed`."""
        if not isinstance(value, bytes) or len(value) != KEY_ID_BYTES:
            raise Malformed(f"{_noun(cls)} must be {KEY_ID_BYTES} bytes")
        return cls(value)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse 32 hexadecimal digits, or raise `Malformed`."""
        normalized = text.strip().lower()
        if not re.fullmatch(rf"[0-9a-f]{{{2 * KEY_ID_BYTES}}}", normalized):
            digits = 2 * KEY_ID_BYTES
            raise Malformed(
                f"{_quote(text)} is not {_noun(cls)}: expected {digits} hexadecimal digits"
            )
        return cls(bytes.fromhex(normalized))

    @property
    def short(self) -> str:
        """The first eight digits, for display only."""
        return self.hex()[:SHORT_CHARACTERS]

    def __str__(self) -> str:
        return self.hex()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.short}...)"


class NodeId(KeyId):
    """A node's key hash, independent of its name and address."""

    __slots__ = ()


class ClusterId(KeyId):
    """The key hash of the cluster's certificate authority (CA)."""

    __slots__ = ()


class OperatorId(KeyId):
    """The key hash of an operator record's signer: an operator or the CA."""

    __slots__ = ()


def parse_node_name(text: str) -> NodeName:
    """Parse dot-separated lower-case DNS labels, or raise `Malformed`."""
    _check_length(text, "node name", NODE_NAME_CHARACTERS_MAX)
    if not all(_LABEL.fullmatch(label) for label in text.split(".")):
        raise Malformed(f"node name {_quote(text)} {_label_rule(text, dots=True)}")
    return NodeName(text)


def parse_name_prefix(text: str) -> NamePrefix:
    """Parse an invite's node name prefix, or raise `Malformed`. Empty allows any name."""
    if text:
        _check_length(text, "name prefix", NODE_NAME_CHARACTERS_MAX - 1)
        if not _PREFIX.fullmatch(text) or ".." in text or "-." in text or ".-" in text:
            raise Malformed(f"name prefix {_quote(text)}: no node name can begin with it")
    return NamePrefix(text)


def parse_rack(text: str) -> RackId:
    """Parse a rack ID (one DNS label), or raise `Malformed`."""
    return RackId(_label(text, "rack", RACK_CHARACTERS_MAX))


def parse_cluster_name(text: str) -> ClusterName:
    """Parse a cluster name (one DNS label, also a directory name), or raise `Malformed`."""
    return ClusterName(_label(text, "cluster name", CLUSTER_NAME_CHARACTERS_MAX))


@lru_cache(maxsize=256)  # most nodes have the same roles
def parse_roles(text: str) -> tuple[Role, ...]:
    """Parse, sort and deduplicate comma-separated roles, keeping those unknown to this version.

    Raises:
        Malformed: a role is invalid or there are too many.
    """
    roles = sorted({part.strip() for part in text.split(",")}) if text.strip() else []
    for role in roles:
        _check_length(role, "role", ROLE_CHARACTERS_MAX)
        if not _ROLE.fullmatch(role):
            raise Malformed(f"role {_quote(role)} is not lower-case letters, digits and hyphens")
    if len(roles) > ROLES_MAX:
        raise Malformed(f"{len(roles)} roles; at most {ROLES_MAX} are allowed")
    return tuple(Role(role) for role in roles)


def _label(text: str, what: str, characters_max: int) -> str:
    _check_length(text, what, characters_max)
    if not _LABEL.fullmatch(text):
        raise Malformed(f"{what} {_quote(text)} {_label_rule(text)}")
    return text


def _check_length(text: str, what: str, characters_max: int) -> None:
    if not text:
        raise Malformed(f"{what} is empty")
    if len(text) > characters_max:
        raise Malformed(f"{what} {_quote(text)} is longer than {characters_max} characters")


def _label_rule(text: str, *, dots: bool = False) -> str:
    """State the rule, and suggest a valid name if there is a similar one."""
    parts = text.lower().split(".") if dots else [text.lower()]
    labels = (re.sub(r"[^a-z0-9-]+", "-", part).strip("-") for part in parts)
    valid = ".".join(filter(None, labels))
    rule = "must be letters a-z, digits and inner hyphens" + (", joined by dots" if dots else "")
    is_similar = text.isascii() and re.fullmatch(r"[\w .-]+", text)
    return f"{rule}; try {valid!r}" if valid and is_similar else rule


def _noun(kind: type[KeyId]) -> str:
    nouns = {NodeId: "a node id", ClusterId: "a cluster id", OperatorId: "an operator id"}
    return nouns.get(kind, "a key id")


def _quote(text: str) -> str:
    """Truncate and escape untrusted text for an error message."""
    return repr(text if len(text) <= 40 else text[:37] + "...")

"""Private X.509 extensions: a stable format, described in `docs/internals/identity.md`.

The extensions hold a certificate's *terms*: what esnode needs to know beyond standard X.509, such
as its kind and roles. An *invite* is a certificate with which new nodes issue their own, and an
*issuer* is one with which a member renews those of others.

All are non-critical, so TLS libraries ignore them and only `chains` enforces them.
"""

from collections.abc import Callable, Mapping
from enum import StrEnum
from functools import lru_cache

from cluster.base.errors import Malformed
from cluster.base.ids import ANY_NAME, NamePrefix, Role, parse_name_prefix, parse_rack, parse_roles
from cluster.base.structs import dataclass
from cluster.identity import der
from cluster.identity.certificates import PrivateExtension
from cluster.identity.permissions import OperatorRole, Permissions

ARC = "1.2.840.113556.1.8000.2554.58382.35840.33803.18861.44226.6735114.1664308"
"""GUID e40e8c00-840b-49ad-acc2-66c50a196534 under Microsoft's arc for self-assigned OIDs (see
"Obtaining an Object Identifier from Microsoft"). Unlike 2.25, each component fits the 32 bits that
Go's X.509 parser allows.
"""

KIND_OID = f"{ARC}.1"
ROLES_OID = f"{ARC}.2"
NAME_PREFIX_OID = f"{ARC}.3"
ADMIT_UNTIL_OID = f"{ARC}.4"
USES_OID = f"{ARC}.5"
APPROVAL_OID = f"{ARC}.6"
FOUNDING_OID = f"{ARC}.7"
_OPERATOR_ROLE_OID = f"{ARC}.8"
RACKS_BYTES_MAX = 7200
"""Keeps an operator's certificate within the size that every release reads."""
_RACKS_OID = f"{ARC}.9"
OPERATOR_USAGE_OID = f"{ARC}.100"
"""Extended key usage that prevents operator certificates from being used for node TLS."""


class CertificateKind(StrEnum):
    """The purpose of a certificate."""

    AUTHORITY = "authority"
    OPERATOR = "operator"
    RESTRICTED_OPERATOR = "restricted-operator"
    """A separate kind, because older agents ignore unknown extensions but reject unknown kinds."""
    INVITE = "invite"
    ISSUER = "issuer"
    NODE = "node"


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateTerms:
    """The decoded private extensions of a certificate."""

    kind: CertificateKind
    roles: tuple[Role, ...] = ()
    """A node's roles, or the roles that an invite or issuer may grant."""
    name_prefix: NamePrefix = ANY_NAME
    admit_until_unix_seconds: int | None = None
    """Invite expiry (`--ttl`). Its certificate stays valid as long as those it signed."""
    uses: int | None = None
    """Maximum number of nodes admitted with the invite; None is unlimited."""
    needs_approval: bool = False
    """Whether each join requires operator approval."""
    may_found: bool = False
    """Whether the node may admit itself, to bootstrap a cluster."""
    permissions: Permissions | None = None
    """Of a restricted operator."""


_ALLOWED: Mapping[CertificateKind, frozenset[str]] = {
    CertificateKind.AUTHORITY: frozenset({KIND_OID}),
    CertificateKind.OPERATOR: frozenset({KIND_OID}),
    CertificateKind.RESTRICTED_OPERATOR: frozenset({KIND_OID, _OPERATOR_ROLE_OID, _RACKS_OID}),
    CertificateKind.INVITE: frozenset(
        {
            KIND_OID,
            ROLES_OID,
            NAME_PREFIX_OID,
            ADMIT_UNTIL_OID,
            USES_OID,
            APPROVAL_OID,
            FOUNDING_OID,
        }
    ),
    CertificateKind.ISSUER: frozenset({KIND_OID, ROLES_OID}),
    CertificateKind.NODE: frozenset({KIND_OID, ROLES_OID}),
}
_MISPLACED: Mapping[CertificateKind, tuple[str, ...]] = {
    kind: tuple(sorted(_ALLOWED[CertificateKind.INVITE] - allowed))
    for kind, allowed in _ALLOWED.items()
}
"""For each kind: the extensions of an invite that it must not have."""


def write_terms(terms: CertificateTerms) -> tuple[PrivateExtension, ...]:
    """Encode terms as extensions, omitting defaults."""
    extensions: list[tuple[str, bytes]] = [(KIND_OID, der.encode_text(terms.kind.value))]
    if terms.roles:
        extensions.append((ROLES_OID, der.encode_text(",".join(terms.roles))))
    if terms.name_prefix:
        extensions.append((NAME_PREFIX_OID, der.encode_text(terms.name_prefix)))
    if terms.admit_until_unix_seconds is not None:
        extensions.append((ADMIT_UNTIL_OID, der.encode_number(terms.admit_until_unix_seconds)))
    if terms.uses is not None:
        extensions.append((USES_OID, der.encode_number(terms.uses)))
    if terms.needs_approval:
        extensions.append((APPROVAL_OID, der.encode_true()))
    if terms.may_found:
        extensions.append((FOUNDING_OID, der.encode_true()))
    if terms.permissions is not None:
        extensions.append((_OPERATOR_ROLE_OID, der.encode_text(terms.permissions.role.value)))
        if terms.permissions.racks:
            racks = ",".join(terms.permissions.racks)
            extensions.append((_RACKS_OID, der.encode_text(racks, RACKS_BYTES_MAX)))
    return tuple(PrivateExtension(oid=oid, value=value) for oid, value in extensions)


def read_terms(private: Mapping[str, PrivateExtension]) -> CertificateTerms:
    """Decode terms, ignoring unknown extensions.

    Raises:
        Malformed: an extension is invalid, missing or not allowed for the certificate's kind.
    """
    return _read_terms(tuple(private.items()))


@lru_cache(maxsize=256)  # nodes of a rack share their terms
def _read_terms(extensions: tuple[tuple[str, PrivateExtension], ...]) -> CertificateTerms:
    """Decode terms from the private extensions, by OID. Raises `Malformed` if they are invalid."""
    private = dict(extensions)
    kind = _kind(private)
    for oid in _MISPLACED[kind]:
        if oid in private:
            raise Malformed(f"extension {_short(oid)} is not allowed for certificate kind {kind}")
    if kind is CertificateKind.OPERATOR and private.keys() & {_OPERATOR_ROLE_OID, _RACKS_OID}:
        raise Malformed("a role or racks need the certificate kind restricted-operator")

    # Each value has one valid encoding: roles are sorted, and a default is omitted.
    roles_text = _read(private, ROLES_OID, der.decode_text)
    roles = parse_roles(roles_text) if roles_text is not None else ()
    if roles_text is not None and (not roles or ",".join(roles) != roles_text):
        raise Malformed("roles are empty or not sorted")
    prefix = _read(private, NAME_PREFIX_OID, der.decode_text)
    if prefix == "":
        raise Malformed("name prefix is empty")
    uses = _read(private, USES_OID, der.decode_number)
    if uses == 0:
        raise Malformed("invite allows zero uses")
    until = _read(private, ADMIT_UNTIL_OID, der.decode_number)
    if kind is CertificateKind.INVITE and until is None:
        raise Malformed("invite has no expiry")
    return CertificateTerms(
        kind=kind,
        roles=roles,
        name_prefix=parse_name_prefix(prefix or ""),
        admit_until_unix_seconds=until,
        uses=uses,
        needs_approval=_read(private, APPROVAL_OID, der.decode_true) is not None,
        may_found=_read(private, FOUNDING_OID, der.decode_true) is not None,
        permissions=_permissions(private) if kind is CertificateKind.RESTRICTED_OPERATOR else None,
    )


def _permissions(private: Mapping[str, PrivateExtension]) -> Permissions:
    role = _read(private, _OPERATOR_ROLE_OID, der.decode_text)
    if role is None or role not in (OperatorRole.CURTAIL, OperatorRole.OPERATOR):
        raise Malformed("the operator's role is missing or unknown to this version")
    racks = _read(private, _RACKS_OID, der.decode_text)
    return Permissions(
        role=OperatorRole(role),
        racks=() if racks is None else tuple(map(parse_rack, racks.split(","))),
    )


def _kind(private: Mapping[str, PrivateExtension]) -> CertificateKind:
    text = _read(private, KIND_OID, der.decode_text)
    if text is None:
        raise Malformed("certificate kind is missing")
    try:
        return CertificateKind(text)
    except ValueError:
        raise Malformed("certificate kind is unknown to this version") from None


def _read[Read](
    private: Mapping[str, PrivateExtension], oid: str, decode: Callable[[bytes], Read]
) -> Read | None:
    extension = private.get(oid)
    if extension is None:
        return None
    try:
        return decode(extension.value)
    except Malformed as error:
        raise Malformed(f"extension {_short(oid)}: {error}") from None


def _short(oid: str) -> str:
    return oid.removeprefix(ARC)

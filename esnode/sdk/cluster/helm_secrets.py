"""Signs the contents of the Helm chart's Secrets: invites, issuers and a restricted key."""

from collections.abc import Mapping, Sequence

from cluster.base.ids import RackId, parse_node_name
from cluster.identity.credentials import OperatorCredentials
from cluster.identity.enrolment import AuthorityKeys
from cluster.identity.operator_log import OperatorLog
from cluster.identity.permissions import OperatorRole
from cluster.identity.templates import INVITE_LIFETIME_DAYS
from cluster.identity.tokens import format_token
from esnode.base.clock import unix_seconds
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.log import VerifiedLog, next_records
from esnode.sdk.base.session import Session
from esnode.sdk.cluster.authority import create_invite, create_issuer
from esnode.sdk.cluster.operators import new_operator, parse_permissions

_DAY_SECONDS = 86_400
_SECRET_BYTES_MAX = 180_000
"""`kubectl apply` copies a Secret, in base64, into an annotation of at most 256 KiB."""
_OPERATOR = "helm"


def check_invite_lifetime(ttl_seconds: int) -> None:
    """Reject a lifetime that an invite cannot have."""
    if not 1 <= ttl_seconds <= INVITE_LIFETIME_DAYS * _DAY_SECONDS:
        raise InvalidRequest(f"--ttl must be between 1s and {INVITE_LIFETIME_DAYS}d")


def invite_files(
    keys: AuthorityKeys,
    racks: Sequence[RackId],
    founder: str | None,
    ttl_seconds: int,
    seeds: Sequence[str],
) -> dict[str, bytes]:
    """Return an invite and an issuer for each rack, and the founder's invite."""
    files = {}
    for rack in racks:
        token = create_invite(keys, rack, ttl_seconds=ttl_seconds, seeds=seeds)
        files[f"rack.{rack}"] = format_token(token).encode()
        _, issuer_pem = create_issuer(keys, [rack])
        files[f"issuer.{rack}"] = issuer_pem
    if founder is not None:
        token = create_invite(keys, racks[0], ttl_seconds=_DAY_SECONDS, uses=1, may_found=True)
        files[f"node.{parse_node_name(founder.lower())}"] = format_token(token).encode()
    return files


def split_files(files: Mapping[str, bytes]) -> list[dict[str, bytes]]:
    """Divide files among as few Secrets as `kubectl apply` accepts."""
    secrets: list[dict[str, bytes]] = [{}]
    size = 0
    for name, data in files.items():
        if size > _SECRET_BYTES_MAX:
            secrets.append({})
            size = 0
        secrets[-1][name] = data
        size += len(name) + len(data)
    return secrets


def operator_files(
    authority: AuthorityKeys, racks: Sequence[RackId], session: Session | None
) -> tuple[dict[str, bytes], list[str]]:
    """Return the files of a key for these racks, or without any for all, and lines about it.

    A restricted key cannot register itself. It is registered through `session` or, for a cluster
    that does not run yet, gets a first record that is signed in advance.
    """
    alternative = "add --site-key for a key to the whole cluster"
    permissions = parse_permissions(OperatorRole.OPERATOR, tuple(racks), alternative)
    keys, files, registration = new_operator(authority, parse_node_name(_OPERATOR), permissions)
    lines = [f"operator {_OPERATOR} ({keys.operator.serial:x}) has {permissions.describe()}"]
    if session is not None:
        session.status()
        return files, lines + session.submit(registration, by_authority=True)
    empty = VerifiedLog(signed=(), log=OperatorLog(), waiting=0)
    signer = OperatorCredentials(
        authority=authority.authority, authority_keys=authority, operator_keys=None
    )
    (record,) = next_records(
        empty, signer, registration, by_authority=True, now_unix_seconds=int(unix_seconds())
    )
    files["registration"] = f"{record.payload.hex()}\n{record.signature.hex()}\n".encode()
    return files, lines

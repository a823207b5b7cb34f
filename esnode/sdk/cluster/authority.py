"""Uses the authority key: creates it, and signs invites and certificate issuers."""

import os
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cluster.base.files import CredentialsError
from cluster.base.ids import ClusterName, RackId, parse_node_name
from cluster.identity.credentials import load_operator, save_operator, serialize_issuer
from cluster.identity.enrolment import (
    AuthorityKeys,
    InviteOptions,
    IssuerKeys,
    add_operator,
    create_authority,
    delegate_issuer,
    issue_invite,
)
from cluster.identity.keyring import read_certificate
from cluster.identity.tokens import InviteToken
from esnode.base.clock import unix_seconds
from esnode.sdk.base.errors import Rejected

FIRST_OPERATOR = "first"

ISSUER_DAYS = 3650
"""A renewed certificate ends with its issuer, which must therefore outlive the certificates."""


def create_cluster_keys(folder: Path, cluster: ClusterName) -> AuthorityKeys:
    """Write a new key directory with the authority key and the first operator key."""
    if os.path.lexists(folder):
        raise Rejected(_existing_keys_message(folder, cluster))
    now = int(unix_seconds())
    keys = create_authority(cluster, now_unix_seconds=now, random_bytes=secrets.token_bytes)
    operator = add_operator(
        keys,
        parse_node_name(FIRST_OPERATOR),
        now_unix_seconds=now,
        random_bytes=secrets.token_bytes,
    )
    save_operator(folder, keys, operator)
    return keys


def _existing_keys_message(folder: Path, cluster: str) -> str:

    try:
        authority = load_operator(folder).authority
    except CredentialsError as error:
        return f"{folder} already exists and is not a key directory ({error}); move it away first"
    return (
        f"cluster {authority.name} ({authority.cluster_id.short}) already has keys in {folder}; "
        f"add nodes with `esnode cluster invite`, or run `esnode cluster init {cluster} "
        "--found-again` if all nodes were lost"
    )


def create_invite(keys: AuthorityKeys, rack: RackId, **options: Any) -> InviteToken:
    """Sign an invite. `options` are `seeds` and the fields of `InviteOptions`."""
    seeds = options.pop("seeds", ())
    return issue_invite(
        keys,
        InviteOptions(rack=rack, **options),
        seeds=seeds,
        now_unix_seconds=int(unix_seconds()),
        random_bytes=secrets.token_bytes,
    )


def invite_serial(token: InviteToken) -> int:
    """Return the serial by which an invite is revoked."""
    return read_certificate(token.invite_der).serial


def create_issuer(keys: AuthorityKeys, racks: Sequence[RackId]) -> tuple[IssuerKeys, bytes]:
    """Sign an issuer for these racks; return it and its PEM text."""
    issuer = delegate_issuer(
        keys,
        racks,
        now_unix_seconds=int(unix_seconds()),
        random_bytes=secrets.token_bytes,
        lifetime_days=ISSUER_DAYS,
    )
    return issuer, serialize_issuer(issuer)

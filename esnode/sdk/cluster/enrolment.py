"""Reads and writes a node's identity in its state directory, while its agent is stopped.

The functions return the documents that a running agent would.
"""

import secrets
from pathlib import Path
from typing import TYPE_CHECKING

from esnode.base.clock import unix_seconds
from esnode.base.times import utc_text
from esnode.model.documents.membership import JoinResult, RenewalResult
from esnode.model.routes.cluster import JOIN, RENEW_CERTIFICATE
from esnode.sdk.base.errors import InvalidRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from cluster.base.ids import NodeName
    from cluster.identity.certificates import ParsedCertificate
    from cluster.identity.enrolment import NodeKeys
    from cluster.identity.tokens import InviteToken


def save_stopped_node(folder: Path, token: "InviteToken", name: "NodeName") -> JoinResult:
    """Write a node identity, so that the agent joins at its next start.

    Raises:
        PeerFault: the token is invalid, or this machine is already a node.
        CredentialsError: the identity cannot be read or written.
    """
    from cluster.identity.enrolment import open_invite
    from cluster.node.lifecycle import enrol_node

    node = enrol_node(
        folder,
        open_invite(token),
        name,
        now_unix_seconds=int(unix_seconds()),
        random_bytes=secrets.token_bytes,
    )
    return joined_document(node)


def save_stopped_return(folder: Path) -> JoinResult:
    """Make a node that left rejoin at its agent's next start.

    Raises:
        CredentialsError: the identity cannot be read or written.
    """
    from cluster.identity.credentials import load_node
    from cluster.node.lifecycle import has_left, is_node, unmark_left

    if not is_node(folder):
        raise InvalidRequest("this machine has no cluster to rejoin; join needs a TOKEN")
    node = load_node(folder)
    if not has_left(folder):
        raise InvalidRequest(_already_member_message(node, folder))
    unmark_left(folder)
    return joined_document(node)


def renew_stopped_node(folder: Path, token: "InviteToken") -> RenewalResult:
    """Renew the certificate of a stopped agent.

    Raises:
        PeerFault: the token is invalid.
        CredentialsError: the identity cannot be read or written.
    """
    from cluster.identity.enrolment import open_invite
    from cluster.node.lifecycle import is_node, renew_local_node

    if not is_node(folder):
        raise InvalidRequest(
            "this machine is not in a cluster; use the token with `esnode cluster join`"
        )
    node = renew_local_node(
        folder,
        open_invite(token),
        now_unix_seconds=int(unix_seconds()),
        random_bytes=secrets.token_bytes,
    )
    return {
        "schema": RENEW_CERTIFICATE.schema,
        "ends_at": utc_text(node.identity.window.end_unix_seconds),
        "node": {"id": str(node.identity.node_id), "name": node.identity.name},
        "admitted": False,
        "detail": "the agent is not running; it will use the new certificate when it starts",
    }


def previous_name(folder: Path) -> str | None:
    """Return this node's name if it has left its cluster, else None.

    Raises:
        CredentialsError: the identity cannot be read.
    """
    from cluster.identity.credentials import load_node
    from cluster.node.lifecycle import has_left

    return load_node(folder).identity.name if has_left(folder) else None


def check_no_node(folder: Path) -> None:
    """Raise if this machine is already a node.

    Raises:
        CredentialsError: an identity exists but cannot be read.
    """
    from cluster.base.files import CredentialsError
    from cluster.identity.credentials import load_node
    from cluster.node.lifecycle import is_node

    if not is_node(folder):
        return
    try:
        node = load_node(folder)
    except CredentialsError as error:
        line = f"this machine may be a node already, but {error}"
        raise CredentialsError(line) from error.__context__
    raise InvalidRequest(_already_member_message(node, folder))


def joined_document(node: "NodeKeys") -> JoinResult:
    """Build the join response on behalf of a stopped agent."""
    identity = node.identity
    return {
        "schema": JOIN.schema,
        "cluster": {"id": str(node.authority.cluster_id), "name": node.authority.name},
        "node": {"id": str(identity.node_id), "name": identity.name, "rack": identity.rack},
        "admitted": False,
        "detail": "the agent is not running; it joins when it starts",
    }


def approval_hint(token: "InviteToken", joined: JoinResult | RenewalResult) -> str | None:
    """Return the approval command for a pending node, or None if none is needed."""
    from cluster.identity.enrolment import open_invite

    rights = open_invite(token).rights
    if not rights.terms.needs_approval or joined["admitted"]:
        return None
    return (
        f"waiting for operator approval: `esnode cluster approve {joined['node']['id']} --invite "
        f"{rights.serial:x}`"
    )


def _already_member_message(node: "NodeKeys", folder: Path) -> str:
    from cluster.node.lifecycle import has_left

    if has_left(folder):
        state = ", which it has left (rejoin with `esnode cluster join`)"
    else:
        state = " already"
    return (
        f"this machine is {node.identity.name} of cluster {node.authority.name} "
        f"({node.authority.cluster_id.short}){state}; its keys are in {folder}. To use the "
        "machine in another cluster, remove the node from this one, stop the agent, and move its "
        "state directory away"
    )


def invited_rack(token: "InviteToken") -> str:
    """Return the rack of an invite."""
    from cluster.identity.enrolment import open_invite

    return open_invite(token).rights.racks[0]


def has_identity(folder: Path) -> bool:
    """Whether the directory holds a node's identity."""
    from cluster.node.lifecycle import is_node

    return is_node(folder)


def load_identity(folder: Path) -> "NodeKeys":
    """Load a node's key and certificates. Raises `CredentialsError`."""
    from cluster.identity.credentials import load_node

    return load_node(folder)


def chain_pem(chain: "Sequence[ParsedCertificate]") -> str:
    """Return certificates as PEM text."""
    from cluster.identity.keyring import write_certificates_pem

    return write_certificates_pem(*chain).decode()


def is_current_member(state_folder: Path) -> bool:
    """Whether this machine has joined a cluster, and has not left it."""
    from cluster.base.files import node_folder
    from cluster.node.lifecycle import has_left, is_node

    folder = node_folder(state_folder)
    return is_node(folder) and not has_left(folder)

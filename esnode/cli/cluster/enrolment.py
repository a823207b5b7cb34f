"""Node enrolment for `init`, `join` and `renew`.

A running agent is sent a request; otherwise its state directory is written directly. Both paths
return the same document.
"""

import socket
from pathlib import Path
from typing import TYPE_CHECKING, Any

from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import now_unix_seconds, random_bytes
from esnode.display.cluster_text import utc_time

if TYPE_CHECKING:
    from cluster.base.ids import NodeName
    from cluster.identity.enrolment import NodeKeys
    from cluster.identity.tokens import InviteToken
    from esnode.client import AgentEndpoint

JOIN_SCHEMA = "esnode.cluster_join/"
REQUEST_TIMEOUT_SECONDS = 30.0
"""Joining, leaving and renewing wait for peers."""


def default_node_name(given: str | None) -> "NodeName":
    """Return the given node name, or derive one from the host name.

    Raises:
        Malformed: the given name is invalid.
    """
    from cluster.base.errors import Malformed
    from cluster.base.ids import parse_node_name

    if given is not None:
        return parse_node_name(given)
    host = socket.gethostname()
    labels = (
        "".join(c if c in "abcdefghijklmnopqrstuvwxyz0123456789-" else "-" for c in label).strip(
            "-"
        )
        for label in host.lower().split(".")
    )
    name = ".".join(label for label in labels if label)
    try:
        parsed = parse_node_name(name)
    except Malformed:
        parsed = None
    if parsed is None or parsed.partition(".")[0] == "localhost":
        fail(f"the host name {host!r} is not a valid node name; pass --name NODE", code=EXIT_USAGE)
    return parsed


def request_join(door: "AgentEndpoint", token: "InviteToken", name: "NodeName") -> dict[str, Any]:
    """Ask the running agent to join.

    Raises:
        AgentStopped: no agent is running.
        AgentUnreachable, AgentRefused: the join was not confirmed.
    """
    from cluster.identity.tokens import format_token
    from esnode.client import request_document

    return request_document(
        door,
        "/v1/control/cluster/join",
        schema=JOIN_SCHEMA,
        order={"token": format_token(token), "name": name},
        timeout_seconds=REQUEST_TIMEOUT_SECONDS,
    )


def request_rejoin(door: "AgentEndpoint") -> dict[str, Any]:
    """Ask the running agent to rejoin with its stored identity. Raises as `request_join` does."""
    from esnode.client import request_document

    return request_document(
        door,
        "/v1/control/cluster/rejoin",
        schema=JOIN_SCHEMA,
        order={},
        timeout_seconds=REQUEST_TIMEOUT_SECONDS,
    )


def save_stopped_node(folder: Path, token: "InviteToken", name: "NodeName") -> dict[str, Any]:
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
        now_unix_seconds=now_unix_seconds(),
        random_bytes=random_bytes,
    )
    return joined_document(node)


def save_stopped_return(folder: Path) -> dict[str, Any]:
    """Make a node that left rejoin at its agent's next start.

    Raises:
        CredentialsError: the identity cannot be read or written.
    """
    from cluster.identity.credentials import load_node
    from cluster.node.lifecycle import has_left, is_node, unmark_left

    if not is_node(folder):
        fail("this machine has no cluster to rejoin; join needs a TOKEN", code=EXIT_USAGE)
    node = load_node(folder)
    if not has_left(folder):
        fail(_already_member_message(node, folder), code=EXIT_USAGE)
    unmark_left(folder)
    return joined_document(node)


def renew_stopped_node(folder: Path, token: "InviteToken") -> dict[str, Any]:
    """Renew the certificate of a stopped agent.

    Raises:
        PeerFault: the token is invalid.
        CredentialsError: the identity cannot be read or written.
    """
    from cluster.identity.enrolment import open_invite
    from cluster.node.lifecycle import is_node, renew_local_node

    if not is_node(folder):
        fail(
            "this machine is not in a cluster; use the token with `esnode cluster join`",
            code=EXIT_USAGE,
        )
    node = renew_local_node(
        folder,
        open_invite(token),
        now_unix_seconds=now_unix_seconds(),
        random_bytes=random_bytes,
    )
    return {
        "schema": "esnode.cluster_renew/1",
        "ends_at": utc_time(node.identity.window.end_unix_seconds),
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
    """Exit with an error if this machine is already a node.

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
    fail(_already_member_message(node, folder), code=EXIT_USAGE)


def joined_document(node: "NodeKeys") -> dict[str, Any]:
    """Build the join response on behalf of a stopped agent."""
    identity = node.identity
    return {
        "schema": "esnode.cluster_join/1",
        "cluster": {"id": str(node.authority.cluster_id), "name": node.authority.name},
        "node": {"id": str(identity.node_id), "name": identity.name, "rack": identity.rack},
        "admitted": False,
        "detail": "the agent is not running; it joins when it starts",
    }


def approval_hint(token: "InviteToken", joined: dict[str, Any]) -> str | None:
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

    left = (
        ", which it has left (rejoin with `esnode cluster join`)"
        if has_left(folder)
        else " already"
    )
    return (
        f"this machine is {node.identity.name} of cluster {node.authority.name} "
        f"({node.authority.cluster_id.short}){left}; its keys are in {folder}"
    )

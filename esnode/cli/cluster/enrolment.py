"""Asks a running agent to join a cluster, for `init` and `join`."""

import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from esnode.cli.shared.context import EXIT_USAGE, client_config, fail
from esnode.cli.shared.options import state_folder
from esnode.cli.shared.remote import is_remote
from esnode.model.documents.membership import JoinResult

if TYPE_CHECKING:
    from cluster.base.ids import NodeName
    from cluster.identity.tokens import InviteToken
    from esnode.client import AgentEndpoint

REQUEST_TIMEOUT_SECONDS = 30.0
"""Joining, leaving and renewing wait for peers."""


def default_node_name(given: str | None, remote: AgentEndpoint | None = None) -> NodeName:
    """Return the given node name, or derive one from the host name of this or a `remote` machine.

    Raises:
        Malformed: the given name is invalid.
    """
    from cluster.base.errors import Malformed
    from cluster.base.ids import parse_node_name
    from esnode.client import fetch_status

    # Also with a given name: an unreachable agent must stop `init` before it creates keys.
    host = socket.gethostname() if remote is None else fetch_status(remote)["hostname"]
    if given is not None:
        return parse_node_name(given)
    labels = map(_valid_label, host.lower().split("."))
    name = ".".join(label for label in labels if label)
    try:
        parsed = parse_node_name(name)
    except Malformed:
        parsed = None
    if parsed is None or parsed.partition(".")[0] == "localhost":
        fail(f"the host name {host!r} is not a valid node name; pass --name NODE", code=EXIT_USAGE)
    return parsed


def _valid_label(label: str) -> str:
    """Replace the characters that a part of a node name cannot have."""
    allowed = "abcdefghijklmnopqrstuvwxyz0123456789-"
    return "".join(char if char in allowed else "-" for char in label).strip("-")


def request_join(endpoint: AgentEndpoint, token: InviteToken, name: NodeName) -> JoinResult:
    """Ask the running agent to join.

    Raises:
        AgentStopped: no agent is running.
        AgentUnreachable, AgentRefused: the join was not confirmed.
    """
    from cluster.identity.tokens import format_token
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import JOIN

    return fetch(
        endpoint,
        JOIN,
        body={"token": format_token(token), "name": name},
        timeout_seconds=REQUEST_TIMEOUT_SECONDS,
    )


def request_rejoin(endpoint: AgentEndpoint) -> JoinResult:
    """Ask the running agent to rejoin with its stored identity. Raises as `request_join` does."""
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import REJOIN

    return fetch(endpoint, REJOIN, timeout_seconds=REQUEST_TIMEOUT_SECONDS)


def warn_of_settings(
    ctx: click.Context, rack: str, seeds: Sequence[str] = (), *, is_running: bool
) -> None:
    """Warn of what would keep this machine from working as the member that it has become."""
    from esnode.cli.setup_checks import member_problems, stopped_agent_problems, warn

    if is_remote(ctx):
        return
    config = client_config(ctx).config
    warn(member_problems(config, rack, seeds))
    if not is_running:
        warn(stopped_agent_problems(config, state_folder(ctx)))

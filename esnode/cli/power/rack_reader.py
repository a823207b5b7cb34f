"""Finds the socket through which a command reads other nodes."""

import click

from esnode.cli.shared.options import control_endpoint
from esnode.client import AgentEndpoint


def relay_endpoint(ctx: click.Context) -> AgentEndpoint | None:
    """Return the control socket, which relays reads to other nodes; None with --agent."""
    return None if (ctx.find_root().obj or {}).get("agent_url") else control_endpoint(ctx)

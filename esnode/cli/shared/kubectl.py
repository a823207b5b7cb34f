"""The released entry point for `kubernetes://`; see `esnode.connection.kubectl`."""

import click

from esnode.cli.shared.options import control_endpoint
from esnode.client import AgentEndpoint


def kubectl_endpoint(ctx: click.Context, url: str) -> AgentEndpoint:
    """Connect to `kubernetes://NAMESPACE[/NODE]`. Raises `AgentUnreachable`."""
    return control_endpoint(ctx, url)

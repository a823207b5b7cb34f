"""The released entry point for `kubernetes://`; see `esnode.connection.kubectl`."""

import click

from esnode.cli.shared.context import EXIT_USAGE, agent_locator, fail
from esnode.client import AgentEndpoint
from esnode.connection import InvalidTarget


def kubectl_endpoint(ctx: click.Context, url: str) -> AgentEndpoint:
    """Connect to `kubernetes://NAMESPACE[/NODE]`. Raises `AgentUnreachable`."""
    try:
        return agent_locator(ctx).control(url)
    except InvalidTarget as error:
        fail(str(error), code=EXIT_USAGE)

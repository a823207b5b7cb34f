"""Reaches another node through the local agent."""

from typing import TYPE_CHECKING

import click

from esnode.cli.shared.plans import ProgressPrinter
from esnode.sdk.base.session import Session

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

OPERATOR_DIR = "esnode.operator_dir"
"""Key of the --operator-dir value in the click context's `meta`."""
_SESSION = "esnode.forwarding_session"


def endpoint_for_node(
    ctx: click.Context, endpoint: AgentEndpoint, *, via: str, to: str
) -> AgentEndpoint:
    """Return an endpoint for node `to`, reached through the local agent, which is node `via`."""
    return forwarding_session(ctx, endpoint).endpoint_for(via=via, to=to)


def forwarding_session(ctx: click.Context, endpoint: AgentEndpoint) -> Session:
    """Return the command's session for forwarded requests, which loads the key only once."""
    session: Session | None = ctx.meta.get(_SESSION)
    if session is None or session.endpoint != endpoint:
        session = Session(
            endpoint, operator_dir=ctx.meta.get(OPERATOR_DIR), on_progress=ProgressPrinter()
        )
        ctx.meta[_SESSION] = session
    return session

"""Finds a job anywhere in the cluster and routes requests to its node through the local agent."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.shared.exits import exiting
from esnode.cli.shared.forwarding import OPERATOR_DIR, forwarding_session
from esnode.cli.shared.options import control_endpoint, with_socket
from esnode.cli.shared.plans import open_operator
from esnode.sdk.jobs import job_search
from esnode.sdk.jobs.found_jobs import LocatedJob

if TYPE_CHECKING:
    from esnode.sdk.operator import Operator


def with_routing[Command: Callable[..., Any]](command: Command) -> Command:
    """Add the options of a command that may be forwarded to another node."""
    return click.option(
        "--operator-dir",
        metavar="DIR",
        expose_value=False,
        callback=lambda ctx, _, value: ctx.meta.update({OPERATOR_DIR: value}),
        help="Operator key for jobs on other nodes; default ~/.config/esnode/CLUSTER.",
    )(with_socket(command))


@exiting
def locate_job(
    ctx: click.Context, socket_path: str | None, text: str, *, with_history: bool = False
) -> LocatedJob:
    """Return the job that a name or id refers to; exit unless there is exactly one."""
    session = forwarding_session(ctx, control_endpoint(ctx, socket_path))
    return job_search.with_lost_nodes(
        job_search.locate_job(session, text, with_history=with_history)
    )


def job_operator(ctx: click.Context, socket_path: str | None) -> Operator:
    """Return the operator of a command that has the options of `with_routing`."""
    return open_operator(
        ctx, {"socket_path": socket_path, "operator_dir": ctx.meta.get(OPERATOR_DIR)}
    )

"""Finds a job anywhere in the cluster and routes requests to its node through the local agent."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import click

from cluster.base.structs import replace
from esnode.cli.shared.exits import exiting
from esnode.cli.shared.forwarding import OPERATOR_DIR, forwarding_session
from esnode.cli.shared.options import Command, control_endpoint, with_socket
from esnode.cli.shared.plans import open_operator
from esnode.model.documents.jobs import JobLocation
from esnode.sdk.jobs import job_search
from esnode.sdk.jobs.job_search import LocatedJob

if TYPE_CHECKING:
    from esnode.sdk.operator import Operator


def with_routing(command: Command) -> Command:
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
    return _with_lost_nodes(job_search.locate_job(session, text, with_history=with_history))


@exiting
def search_jobs(
    ctx: click.Context, socket_path: str | None, text: str, *, with_history: bool = False
) -> tuple[list[LocatedJob], str]:
    """Return the jobs that a name or id refers to, and the nodes that could not be searched.

    The second item is text for a message; it is empty if every node answered.
    """
    session = forwarding_session(ctx, control_endpoint(ctx, socket_path))
    jobs, unreachable = job_search.search_jobs(session, text, with_history=with_history)
    return [_with_lost_nodes(job) for job in jobs], unreachable


def job_operator(ctx: click.Context, socket_path: str | None) -> "Operator":
    """Return the operator of a command that has the options of `with_routing`."""
    return open_operator(
        ctx, {"socket_path": socket_path, "operator_dir": ctx.meta.get(OPERATOR_DIR)}
    )


def _with_lost_nodes(job: LocatedJob) -> LocatedJob:
    """Return the job with `lost_nodes` filled in, so that gaps in its history can be shown."""
    if not job.owner.name:  # only the local agent was queried
        return job
    return replace(
        job,
        lost_nodes=lost_nodes(
            [node.location for node in job.nodes if node.location], job.node_names
        ),
    )


def lost_nodes(history: Sequence[JobLocation], names: Mapping[str, str]) -> tuple[str, ...]:
    """Return the names of the nodes that a job moved to or from, but that have no record of it.

    `history` has one record of the job from each node that reported it, and `names` maps node ids
    to names. A node without a known name is shown by the first 8 characters of its id.
    """
    nodes_with_record = {record["node"] for record in history}

    # A record names the node that the job left for, and the node that it came from.
    visited_names = {
        record["to_node"]: record["to_name"] for record in history if record["to_node"]
    }
    for record in history:
        if (source := record.get("from_node")) and record["earlier_attempts"]:
            visited_names.setdefault(source, names.get(source, source[:8]))
    lost_names = tuple(
        name or node[:8] for node, name in visited_names.items() if node not in nodes_with_record
    )
    if lost_names:
        return lost_names

    # A recovered job has lost its earlier node, even if no record names that node.
    if any(record.get("is_recovered") for record in history):
        return ("the node that the job was recovered from",)
    return ()

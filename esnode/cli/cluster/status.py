"""`esnode cluster status`."""

import dataclasses
import json
import re
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from esnode.cli.cluster.discovery import read_all_members
from esnode.cli.cluster.health import exit_code, parse_conditions
from esnode.cli.cluster.node import render_node
from esnode.cli.cluster.screen import StatusOptions, render, selected_rows
from esnode.cli.shared.context import wants_color
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.node_lookup import find_node
from esnode.cli.shared.options import exits_on_error, query_endpoint
from esnode.cli.shared.table_options import usage_errors, with_table_options
from esnode.cli.shared.text import echo, echo_colored, terminal_width
from esnode.cli.watch import refresh
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.routes.route import Query
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.cluster_text import Units, colored, plain
from esnode.views.text.tables.filter import find_column, parse_filter, parse_order
from esnode.views.text.tables.table import TableStyle

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

SCHEMA = "esnode.cluster_status/"
WATCH_SECONDS_MIN = 0.2
_ONE_RACK = re.compile(r"rack=([\w.-]+)")
_PARTS = {"nodes": ("nodes",), "racks": ("racks",), "summary": ("summary",)}


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_status/1).")
@click.option(
    "--watch",
    "-w",
    is_flag=False,
    flag_value="2s",
    metavar="[TIME]",
    help="Refresh every TIME (default 2s).",
)
@click.option(
    "--view",
    type=click.Choice(["local", "all"]),
    default="local",
    help="all: query every member and compare their views.",
)
@click.option("--nodes", "part", flag_value="nodes", help="Only the table of nodes.")
@click.option("--racks", "part", flag_value="racks", help="Only the table of racks.")
@click.option("--summary", "part", flag_value="summary", help="Only the cluster summary.")
@click.option("--node", "node", metavar="NODE", help="One node in full, by name or id.")
@with_table_options
@click.option(
    "--fail-on",
    metavar="LIST",
    help="Conditions that cause exit code 1: failed, suspect, degraded, overcap, "
    "stale, gpus, views, warning, critical, warning codes, or none.",
)
@click.option(
    "--timeout",
    default="3s",
    show_default=True,
    help="Request timeout. Above 16 racks, the time to read them is added.",
)
@click.pass_context
@exits_on_error
def status(
    ctx: click.Context,
    /,
    as_json: bool,
    watch: str | None,
    view: str,
    part: str | None,
    node: str | None,
    fail_on: str | None,
    timeout: str,
    **looks: Any,
) -> None:
    """Show the cluster, its racks and its nodes, as this agent sees them.

    `-` means not reported, `~` an estimate, and `?` a stale value. Unknown is never shown as 0.
    Above 40 nodes, healthy racks are folded. Just after the agent's start, the command waits up to
    20 s until it can list every member.

    \b
    esnode cluster status
    esnode cluster status --watch
    esnode cluster status --json --fail-on failed,overcap
    esnode cluster status --view all

    Exit codes: 0 healthy, 1 degraded (see --fail-on), 2 usage error or no cluster, 3 agent
    unreachable, 4 permission denied, 5 partitioned from the rest of the cluster.
    """
    from esnode.client import problems_query

    with usage_errors():
        conditions = parse_conditions(fail_on)
        # `looks` holds the options of `with_table_options`, such as the columns and the sort order.
        options = parse_status_options(ctx, part, **looks)

    query: Query = {} if view == "local" else {"view": "all"}
    if view == "local" and not as_json:
        # A large cluster is faster to read if the nodes that will not be shown are left out.
        if node or options.may_fold or part in ("racks", "summary"):
            # Only the racks with problems are needed, and the node of --node if there is one.
            query = problems_query(*filter(None, [node]))
        elif rack := _ONE_RACK.fullmatch(looks["expression"] or ""):
            # The filter is `rack=NAME`, so that rack's nodes are needed even if they are healthy.
            query = problems_query(rack[1])
    read = _reader(ctx, query, seconds_of("--timeout", timeout), options)

    def show(document: ClusterStatus, width: int | None) -> str:
        if as_json:
            return json.dumps(document)
        if node is not None:
            row = find_node(document, node)
            return render_node(row, units=options.style.units, paint=options.style.paint)
        return render(document, _at_width(options, width))

    if watch is not None:
        interval = max(WATCH_SECONDS_MIN, seconds_of("--watch", watch))
        refresh(read, show, interval, as_json=as_json)
        return
    document = read_all_members(read)
    if as_json:
        echo(json.dumps(document, indent=2))
    else:
        echo_colored(show(document, terminal_width()))
    sys.exit(exit_code(document, conditions))


def parse_status_options(
    ctx: click.Context,
    part: str | None,
    *,
    is_wide: bool,
    columns: str | None,
    sort: str | None,
    expression: str | None,
    no_header: bool,
    units: str,
) -> StatusOptions:
    """Parse the display options.

    Raises:
        BadExpression: an option is invalid.
    """
    paint = colored if wants_color(ctx) else plain
    options = StatusOptions(
        parts=("summary", "racks", "nodes") if part is None else _PARTS[part],
        style=TableStyle(units=Units(units), has_header=not no_header, paint=paint),
        is_wide=is_wide,
    )
    known = options.table_columns
    chosen = None
    if columns is not None:
        chosen = tuple(find_column(name, known) for name in columns.split(",") if name.strip())
    return dataclasses.replace(
        options,
        columns=chosen,
        condition=None if expression is None else parse_filter(expression, known),
        order=None if sort is None else parse_order(sort, known),
    )


def _at_width(options: StatusOptions, width: int | None) -> StatusOptions:
    return dataclasses.replace(options, style=dataclasses.replace(options.style, width=width))


def _reader(
    ctx: click.Context, query: Query, seconds: float, options: StatusOptions
) -> Callable[[], ClusterStatus]:
    """Return a function that fetches the status, and resolves the agent again after a failure."""
    from esnode.client import AgentUnreachable

    endpoint = query_endpoint(ctx)

    def read() -> ClusterStatus:
        nonlocal endpoint
        try:
            return _read(endpoint, query, seconds, options)
        except AgentUnreachable:
            endpoint = query_endpoint(ctx, known=endpoint)
            raise

    return read


def _read(
    endpoint: AgentEndpoint, query: Query, seconds: float, options: StatusOptions
) -> ClusterStatus:
    """Fetch the status document, with its rows filtered and sorted."""
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import CLUSTER_STATUS

    document = fetch(endpoint, CLUSTER_STATUS, query=query, timeout_seconds=seconds)
    with parsing_response(endpoint.shown):
        # The assignments to `_` only look up the fields that rendering relies on. A missing field
        # thus fails here, where `parsing_response` reports it, and not later with a traceback.
        _ = document["cluster"]["state"], document["cluster"]["nodes"], document["warnings"]
        _ = document["racks"], [node["state"] for node in document["nodes"]]
        if options.parts != ("racks",):
            return {**document, "nodes": selected_rows(document["nodes"], options)}
        _ = [rack["state"] for rack in document["racks"]]
        return {**document, "racks": selected_rows(document["racks"], options)}

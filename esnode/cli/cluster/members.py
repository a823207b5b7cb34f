"""`esnode cluster members` and `rack`."""

import dataclasses
import json
import sys
from typing import Any

import click

from esnode.cli.cluster.health import exit_code
from esnode.cli.cluster.screen import StatusOptions, _verdicts, selected_rows, table_of, warnings
from esnode.cli.cluster.status import parse_status_options
from esnode.cli.shared._table_options import usage_errors, with_table_options
from esnode.cli.shared.context import EXIT_DEGRADED, wants_color
from esnode.cli.shared.options import exits_on_error, parsing_response, query_endpoint
from esnode.cli.shared.text import echo, echo_colored, terminal_width
from esnode.display.cluster_text import colored, plain
from esnode.display.columns import MEMBER_COLUMNS, NODE_COLUMNS, RACK_COLUMNS
from esnode.display.table import TableStyle, lay_out
from esnode.readings.schemas._membership import RackDetail

MEMBER_KEYS = (
    "id", "name", "rack", "state", "address", "version", "last_heard_seconds", "is_asked",
)  # fmt: skip


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_members/1).")
@click.pass_context
@exits_on_error
def members(ctx: click.Context, as_json: bool) -> None:
    """List the members with their addresses.

    \b
    esnode cluster members
    esnode cluster members --json | jq -r '.members[] | select(.state == "failed") | .name'

    Exit codes are those of `esnode cluster status`.
    """
    from esnode._fetch import fetch
    from esnode.readings._routes.cluster import CLUSTER_STATUS

    endpoint = query_endpoint(ctx)
    document = fetch(endpoint, CLUSTER_STATUS)
    with parsing_response(endpoint.shown):
        rows = sorted(document["nodes"], key=lambda node: (str(node["rack"]), str(node["name"])))
        code = exit_code(document, None)
    if as_json:
        shown = {
            "schema": "esnode.cluster_members/1",
            "members": [{key: node.get(key) for key in MEMBER_KEYS} for node in rows],
        }
        echo(json.dumps(shown, indent=2))
    else:
        paint = colored if wants_color(ctx) else plain
        style = TableStyle(width=terminal_width(), paint=paint)
        echo_colored(lay_out(rows, MEMBER_COLUMNS, style).text)
    sys.exit(code)


@click.command()
@click.argument("rack_id", metavar="ID")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.rack_status/1).")
@with_table_options
@click.pass_context
@exits_on_error
def rack(ctx: click.Context, /, rack_id: str, as_json: bool, **looks: Any) -> None:
    """Show any rack of the cluster and its nodes.

    \b
    esnode cluster rack r02
    esnode cluster rack r02 --sort -tmax --json

    Exit code 1: the rack is not ok.
    """
    from cluster.base.ids import parse_rack
    from esnode._fetch import fetch
    from esnode.readings._routes.cluster import RACK_STATUS

    with usage_errors():
        options = parse_status_options(ctx, "nodes", **looks)
    name = parse_rack(rack_id)
    endpoint = query_endpoint(ctx)
    document = fetch(endpoint, RACK_STATUS, name)
    with parsing_response(endpoint.shown):
        document = document | {"nodes": selected_rows(document["nodes"], options)}
        screen = _render(document, options)
        state = document["rack"]["state"]
    echo(json.dumps(document, indent=2) if as_json else screen)
    if state != "ok":
        sys.exit(EXIT_DEGRADED)


def _render(document: RackDetail, options: StatusOptions) -> str:
    options = dataclasses.replace(
        options, style=dataclasses.replace(options.style, width=terminal_width())
    )
    rack_options = dataclasses.replace(options, columns=None, condition=None, order=None)
    blocks = [
        _verdicts([document["rack"]], options.style),
        table_of([document["rack"]], RACK_COLUMNS, rack_options, is_asked=False),
        table_of(document["nodes"], NODE_COLUMNS, options, is_asked=True),
        warnings(document["warnings"], options.style),
    ]
    return "\n\n".join(block for block in blocks if block)

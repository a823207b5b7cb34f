"""`esnode racks RACK`: one rack and its nodes."""

import dataclasses
import json
import sys
from typing import Any

import click

from esnode.cli.cluster.screen import (
    StatusOptions,
    rack_verdicts,
    selected_rows,
    table_of,
    warnings,
)
from esnode.cli.cluster.status import parse_status_options
from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.options import exits_on_error, query_endpoint
from esnode.cli.shared.table_options import usage_errors
from esnode.cli.shared.text import echo, terminal_width
from esnode.model.documents.membership import RackDetail
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.tables.columns import NODE_COLUMNS, RACK_COLUMNS


@exits_on_error
def show_rack(ctx: click.Context, /, rack_id: str, as_json: bool, **looks: Any) -> None:
    """Print any rack of the cluster and its nodes. Exit with 1 if the rack is not ok."""
    from cluster.base.ids import parse_rack
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import RACK_STATUS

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
        rack_verdicts([document["rack"]], options.style),
        table_of([document["rack"]], RACK_COLUMNS, rack_options, is_asked=False),
        table_of(document["nodes"], NODE_COLUMNS, options, is_asked=True),
        warnings(document["warnings"], options.style),
    ]
    return "\n\n".join(block for block in blocks if block)

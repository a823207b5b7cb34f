"""`esnode power site status`: the tree of power domains, and which budget binds."""

import json
import sys

import click

from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.options import exits_on_error, query_endpoint
from esnode.cli.shared.text import echo


@click.command()
@click.argument("domain", required=False)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.site_status/1).")
@click.pass_context
@exits_on_error
def status(ctx: click.Context, domain: str | None, as_json: bool) -> None:
    """Show the tree of budgets below DOMAIN, or all of it, and which budgets hold nodes back.

    Exits with 1 if `esnode power status` would for any of these domains.
    `-` means unknown, `~` a partial sum.

    \b
    esnode power site status
    esnode power site status row-a
    """
    from esnode.client import request_document
    from esnode.display.freeze import freeze_line
    from esnode.display.site_tree import is_in_trouble, render_tree, site_rows
    from esnode.inputs.errors import BadValue

    cluster = request_document(query_endpoint(ctx), "/v1/cluster", schema="esnode.cluster_status/")
    try:
        rows = site_rows(cluster, domain)
    except BadValue as error:
        fail(str(error), code=EXIT_USAGE)
    document = {"schema": "esnode.site_status/1", "domains": rows}
    lines = [render_tree(rows), *map(freeze_line, cluster["cluster"].get("freezes") or ())]
    echo(json.dumps(document, indent=2) if as_json else "\n".join(lines))
    sys.exit(EXIT_DEGRADED if any(map(is_in_trouble, rows)) else 0)

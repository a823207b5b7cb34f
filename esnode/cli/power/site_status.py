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
    `-` means unknown, `~` an estimate or a partial sum. Above 40 budgets, the lower levels are
    folded.

    \b
    esnode power site status
    esnode power site status row-a
    """
    from esnode.base.inputs.errors import BadValue
    from esnode.client import problems_query
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import CLUSTER_STATUS
    from esnode.views.text.folding import ROWS_MAX, summaries_note
    from esnode.views.text.power.freeze import freeze_line
    from esnode.views.text.power.site_tree import fold_tree, needs_attention, render_tree, site_rows

    query = None if as_json else problems_query()
    cluster = fetch(query_endpoint(ctx), CLUSTER_STATUS, query=query)
    try:
        rows = site_rows(cluster, domain)
    except BadValue as error:
        fail(str(error), code=EXIT_USAGE)
    document = {"schema": "esnode.site_status/1", "domains": rows}
    unfolded_rows, summaries = fold_tree(rows, ROWS_MAX)
    if summaries:
        verdict = f"{sum(map(needs_attention, rows)):,} of {len(rows):,} domains have a problem."
        tree = render_tree(unfolded_rows) if unfolded_rows else ""
        lines = [verdict, tree, *summaries, "Name a domain to see its parts."]
    else:
        lines = [render_tree(rows)]
    lines.append(summaries_note(cluster))
    lines += map(freeze_line, cluster["cluster"].get("freezes") or ())
    echo(json.dumps(document, indent=2) if as_json else "\n".join(filter(None, lines)))
    sys.exit(EXIT_DEGRADED if any(map(needs_attention, rows)) else 0)

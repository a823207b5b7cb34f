"""`esnode power explain`."""

import json
import textwrap

import click

from esnode.cli.power.client import read_power
from esnode.cli.shared.options import exits_on_error, parsing_response, query_endpoint
from esnode.cli.shared.text import echo, terminal_width
from esnode.display.cluster_text import cell_text

LINE_CHARACTERS = 100


@click.command()
@click.argument("node", required=False)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_explanation/1).")
@click.pass_context
@exits_on_error
def explain(ctx: click.Context, node: str | None, as_json: bool) -> None:
    """Explain the power cap of NODE.

    NODE is a name, a slot, an id or its first six digits; the default is the agent's node. A node's
    own agent gives the most detail.

    \b
    esnode power explain
    esnode power explain gpu-07
    esnode power explain gpu-07 --agent http://gpu-07:9100
    """
    from esnode.power.admin.explanation import explain as sentences_of

    endpoint = query_endpoint(ctx)
    document = read_power(endpoint)
    with parsing_response(endpoint.shown):
        name = node or str(document["node"])
        sentences = [cell_text(entry) for entry in sentences_of(document, name)]
    if as_json:
        shown = {"schema": "esnode.power_explanation/1", "node": name, "sentences": sentences}
        echo(json.dumps(shown, indent=2))
        return
    width = min(LINE_CHARACTERS, terminal_width() or LINE_CHARACTERS)
    for entry in sentences:
        echo(textwrap.fill(entry, width, break_on_hyphens=False, break_long_words=False))

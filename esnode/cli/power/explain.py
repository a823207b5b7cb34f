"""`esnode power explain`."""

import json
import textwrap
from contextlib import suppress
from typing import cast

import click

from esnode.cli.power.client import read_power
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.options import exits_on_error, query_endpoint
from esnode.cli.shared.text import echo, terminal_width
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.power import DomainStatus, NodePowerStatus
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.power.budget_advice import peak_advice
from esnode.views.text.power.watt_holders import watt_holders

LINE_CHARACTERS = 100


@click.command()
@click.argument("node", required=False)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_explanation/1).")
@click.pass_context
@exits_on_error
def explain(ctx: click.Context, node: str | None, as_json: bool) -> None:
    """Explain the power cap of NODE.

    NODE is a name, a slot, an id or its first six digits; the default is the agent's node. The
    agent of another node is asked through this one.

    \b
    esnode power explain
    esnode power explain gpu-07
    esnode power explain gpu-07 --agent http://gpu-07:9100
    """
    name, sentences = explanation(ctx, query_endpoint(ctx), node)
    if as_json:
        document = {"schema": "esnode.power_explanation/1", "node": name, "sentences": sentences}
        echo(json.dumps(document, indent=2))
        return
    width = min(LINE_CHARACTERS, terminal_width() or LINE_CHARACTERS)
    for sentence in sentences:
        echo(textwrap.fill(sentence, width, break_on_hyphens=False, break_long_words=False))


def explanation(
    ctx: click.Context, endpoint: AgentEndpoint, node: str | None
) -> tuple[str, list[str]]:
    """Return the node's name, and the sentences about its cap."""
    from esnode.power.budgets.explanation import explain as sentences_of

    document = read_power(endpoint)
    with parsing_response(endpoint.shown):
        if node is not None and node != document["node"]:
            document = _document_of(ctx, endpoint, document, node)
        name = node or str(document["node"])
        sentences = sentences_of(document, name)
        if name == document["node"] and (holders := watt_holders(document)):
            sentences.insert(0, holders)
        if name == document["node"] and (advice := peak_advice(document)):
            sentences.append(advice)
        return name, [cell_text(sentence) for sentence in sentences]


def _other_circuits(
    endpoint: AgentEndpoint, cluster: ClusterStatus, local: NodePowerStatus
) -> list[DomainStatus]:
    """Return the phases and banks of the agent's rack that the agent's node is not on.

    Power documents list their budgets under the legacy key `currencies`. The ID of a phase or bank
    contains a tag that identifies its rack.
    """
    from esnode.power.wiring.ids import rack_tag, rack_tag_in
    from esnode.sdk.base.context import read_rack_power

    known = {domain["currency"] for domain in local["currencies"]}
    return [
        domain
        for summary in cluster.get("domains", ())
        if rack_tag_in(summary["id"]) == rack_tag(local["rack"]) and summary["id"] not in known
        for domain in read_rack_power(endpoint, summary["id"], local["rack"])["currencies"]
    ]


def _document_of(
    ctx: click.Context, endpoint: AgentEndpoint, local: NodePowerStatus, text: str
) -> NodePowerStatus:
    """Return a power document with every domain of a node; for any other text, `local`."""
    from esnode.cli.power.rack_reader import relay_endpoint
    from esnode.power.budgets.errors import PowerCommandError
    from esnode.power.budgets.inventory import read_machines
    from esnode.power.budgets.node_lookup import find_machine
    from esnode.sdk.forecast.capacity import read_domain
    from esnode.sdk.forecast.demand import node_reader

    try:
        cluster = fetch(endpoint, CLUSTER_STATUS)
        machine = find_machine(read_machines(cluster), text)
    except AgentRefused, PowerCommandError:
        return local
    # Only the node itself knows its hardware, and the floor that it needs.
    with suppress(AgentRefused, AgentUnreachable):
        read = node_reader(endpoint, relay_endpoint(ctx), machine)
        return cast("NodePowerStatus", read("/v1/power", schema="esnode.power/"))

    # The node's agent cannot be asked, so use what this agent knows of its rack.
    if machine.rack == local["rack"]:
        return local | {
            "currencies": [*local["currencies"], *_other_circuits(endpoint, cluster, local)]
        }
    rack, _ = read_domain(endpoint, machine.rack, is_own=False)
    domains = [*filter(None, [rack]), *local["currencies"]]
    if machine.node_id.hex() not in (
        slot["node_id"] for domain in domains for slot in domain["slots"]
    ):
        fail(
            f"{machine.name} is in rack {machine.rack}, and its agent cannot be asked from here. "
            f"Run `esnode power explain` on {machine.name}",
            code=EXIT_DEGRADED,
        )
    return local | {"currencies": domains}

"""`esnode power capacity`: how many more nodes fit in a rack, and at what speed."""

import json
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import click

from esnode.cli.power.client import watts_option
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.options import (
    control_endpoint,
    exits_on_error,
    parsing_response,
    query_endpoint,
)
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import echo
from esnode.runtime.clock import unix_seconds

if TYPE_CHECKING:
    from collections.abc import Sequence

    from cluster.rack.ledger.layout import Layout
    from esnode.client import AgentEndpoint
    from esnode.power.admin.inventory import InventoryNode


@click.command()
@click.argument("rack", required=False)
@click.option(
    "--add",
    "added",
    type=click.IntRange(0, 200),
    metavar="N",
    help="Show up to N more nodes. Default: until the floors no longer fit.",
)
@click.option("--budget", metavar="WATTS", help="Assume this budget instead of the rack's.")
@click.option(
    "--peak", metavar="WATTS", help="Assume this peak. Default: the rack's, or none with --budget."
)
@click.option(
    "--since",
    type=parse_since,
    default="7d",
    show_default=True,
    metavar="TIME",
    help="Start of the history to replay: an age or a UTC time (2026-11-30T12:00).",
)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_capacity/1).")
@click.pass_context
@exits_on_error
def capacity(
    ctx: click.Context,
    rack: str | None,
    added: int | None,
    budget: str | None,
    peak: str | None,
    since: float,
    as_json: bool,
) -> None:
    """Predict the speed and total work of RACK with more nodes or another budget.

    Replays the GPU demand that the rack's nodes have recorded (enable_local_tsdb), or their present
    demand if they have no history. Added nodes are assumed to be like the existing ones. Changes
    nothing. RACK defaults to this node's rack.

    \b
    esnode power capacity
    esnode power capacity r01 --add 2 --budget 40kW --since 1d
    """
    from esnode.cli.power.capacity_report import describe_capacity, render_capacity
    from esnode.cli.power.demand_reader import read_demand
    from esnode.client import request_document
    from esnode.power.admin.inventory import read_machines
    from esnode.power.capacity.rack import node_slots

    watts = None if budget is None else watts_option("--budget", budget)
    peak_watts = None if peak is None else watts_option("--peak", peak)
    if since > (now := unix_seconds()):
        fail("--since is in the future; pass an age such as 7d", code=EXIT_USAGE)
    endpoint = query_endpoint(ctx)
    socket = None if (ctx.find_root().obj or {}).get("agent_url") else control_endpoint(ctx)
    cluster = request_document(endpoint, "/v1/cluster", schema="esnode.cluster_status/")
    with parsing_response(endpoint.shown):
        machines, own = read_machines(cluster), str(cluster["asked"]["rack"])
        rack = (rack or own).removeprefix("rack:")
        if rack not in (racks := sorted({node.rack for node in machines})):
            fail(f"unknown rack {rack}; known racks: {', '.join(racks)}", code=EXIT_USAGE)
        domain = _read_domain(endpoint, rack, is_own=rack == own)
        layout = _layout_of(domain) if domain else _proposed_layout(rack, machines)
        problem = domain["grade_reason"] if domain and domain["grade"] == "C" else None
        if watts is None:
            if domain is None:
                fail(f"rack {rack} has no power budget; pass --budget WATTS", code=EXIT_USAGE)
            watts, peak_watts = int(domain["budget_watts"]), peak_watts or domain.get("peak_watts")
        if peak_watts is not None and peak_watts <= watts:
            fail(f"--peak must be above the budget of {watts:,} W", code=EXIT_USAGE)
        slot_node_ids = {slot.node_id for slot in node_slots(layout)}
        period_ms = (max(0, int(1000 * since)), int(1000 * now))
        members = [node for node in machines if node.node_id in slot_node_ids]
        readings = read_demand(endpoint, socket, members, period_ms)
    if not any(reading.demand and reading.demand.gpus for reading in readings.values()):
        reasons = (
            f"{reading.name}: {reading.reason}"
            for reading in readings.values()
            if not reading.demand
        )
        fail(
            f"no node of rack {rack} reports GPUs with a power limit", *reasons, code=EXIT_DEGRADED
        )
    document = describe_capacity(rack, layout, watts, peak_watts, readings, added, problem)
    echo(json.dumps(document, indent=2) if as_json else render_capacity(document))


def _read_domain(endpoint: "AgentEndpoint", rack: str, *, is_own: bool) -> dict[str, Any] | None:
    """Return the rack's entry of the power status; None if the rack has no budget."""
    from esnode.client import request_document

    path = "/v1/power" if is_own else f"/v1/racks/{quote(rack)}/power"
    power = request_document(endpoint, path, schema="esnode.power")
    found = next(
        (domain for domain in power["currencies"] if domain["currency"] == f"rack:{rack}"), None
    )
    if found is None and power.get("is_governed"):
        fail(f"no node of rack {rack} responded; see `esnode cluster status`", code=EXIT_DEGRADED)
    return found


def _layout_of(domain: dict[str, Any]) -> "Layout":
    from cluster.base.ids import NodeId
    from cluster.rack.ledger.commands import MILLION, Slot
    from cluster.rack.ledger.layout import Layout

    slots = (
        Slot(
            name=slot["slot"],
            floor_watts=slot["floor_watts"],
            is_static=slot["is_static"],
            node_id=NodeId.parse(slot["node_id"])
            if slot["node_id"] and slot["state"] != "off"
            else None,
        )
        for slot in domain["slots"]
    )
    return Layout(margin_ppm=round(domain["margin_ratio"] * MILLION), slots=tuple(slots))


def _proposed_layout(rack: str, machines: "Sequence[InventoryNode]") -> "Layout":
    """Return the slots that `power budget set` would create."""
    from cluster.rack.ledger.commands import Slot
    from cluster.rack.ledger.layout import Layout
    from esnode.power.admin.proposal import propose, read_local_bounds

    proposal = propose(rack, machines, read_local_bounds({}))
    slots = (
        Slot(name=slot.slot.name, floor_watts=slot.slot.floor_watts, node_id=slot.machine.node_id)
        for slot in proposal.slots
    )
    return Layout(margin_ppm=proposal.spec.margin_ppm, slots=tuple(slots))

"""`esnode power capacity`: how many more nodes fit in a rack, and at what speed."""

import json
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from esnode.cli.power.capacity_recorded import (
    describe_recording,
    recording_options,
    with_recording_options,
)
from esnode.cli.power.client import watts_option
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.html_output import with_html, write_html
from esnode.cli.shared.options import (
    exits_on_error,
    parsing_response,
    query_endpoint,
)
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import echo, progress_line
from esnode.runtime.clock import unix_seconds

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from cluster.rack.ledger.layout import Layout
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
    help="Start of the history to replay: an age or a UTC time (2026-11-30T12:00). "
    "Files are read whole by default.",
)
@with_recording_options
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_capacity/1).")
@with_html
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

    Compares esnode with static equal caps, and changes nothing. Replays the GPU demand that the
    rack's nodes have recorded (in shadow mode, under a budget, or with enable_local_tsdb), or else
    their present demand. RACK can also be a row or feed.
    RACK defaults to this node's rack. With --prometheus or --file, no agent is needed.

    \b
    esnode power capacity
    esnode power capacity r01 --add 2 --budget 40kW --since 1d
    esnode power capacity --prometheus http://prometheus:9090 --since 30d --budget 25kW
    esnode power capacity --file gpu-01.csv --file gpu-02.csv --budget 12kW --peak 15kW
    """
    from esnode.cli.power.capacity_screen import capacity_page, render_capacity

    watts = None if budget is None else watts_option("--budget", budget)
    peak_watts = None if peak is None else watts_option("--peak", peak)
    if since > (now := unix_seconds()):
        fail("--since is in the future; pass an age such as 7d", code=EXIT_USAGE)
    period_ms = (max(0, int(1000 * since)), int(1000 * now))
    with progress_line() as show:
        if recording := recording_options(ctx):
            if watts is None:
                fail("pass --budget WATTS: the power that the nodes share", code=EXIT_USAGE)
            _check_peak(watts, peak_watts)
            if recording["files"] and ctx.get_parameter_source("since") is ParameterSource.DEFAULT:
                period_ms = (0, period_ms[1])
            document = describe_recording(
                recording, rack=rack, budget_watts=watts, peak_watts=peak_watts, added=added,
                period_ms=period_ms, on_progress=show,
            )  # fmt: skip
        else:
            document = _describe_rack(ctx, rack, watts, peak_watts, added, period_ms, show)
    echo(json.dumps(document, indent=2) if as_json else render_capacity(document))
    write_html(ctx, lambda: capacity_page(document))


def _check_peak(budget_watts: int, peak_watts: int | None) -> None:
    if peak_watts is not None and peak_watts <= budget_watts:
        fail(f"--peak must be above the budget of {budget_watts:,} W", code=EXIT_USAGE)


def _describe_rack(
    ctx: click.Context,
    rack: str | None,
    watts: int | None,
    peak_watts: int | None,
    added: int | None,
    period_ms: tuple[int, int],
    on_progress: "Callable[[str], None]",
) -> dict[str, Any]:
    """Read the demand from the rack's agents, and return the capacity document."""
    from esnode.cli.power.capacity_domains import within_domains
    from esnode.cli.power.capacity_report import describe_capacity
    from esnode.cli.power.demand_reader import read_demand
    from esnode.cli.power.rack_reader import layout_of, read_domain, relay_endpoint
    from esnode.client import request_document
    from esnode.power.admin.inventory import read_machines
    from esnode.power.capacity.rack import node_slots
    from esnode.power.site.names import resolve_name

    endpoint = query_endpoint(ctx)
    socket = relay_endpoint(ctx)
    cluster = request_document(endpoint, "/v1/cluster", schema="esnode.cluster_status/")
    with parsing_response(endpoint.shown):
        machines, own = read_machines(cluster), str(cluster["asked"]["rack"])
        rack = (rack or own).removeprefix("rack:")
        domains = cluster.get("domains", ())
        racks, ids = sorted({node.rack for node in machines}), [one["id"] for one in domains]
        rack, racks = resolve_name(rack, racks, ids), racks + ids
        if rack not in racks:
            fail(f"unknown rack {rack}; known racks: {', '.join(racks)}", code=EXIT_USAGE)
        domain, has_budget = read_domain(endpoint, rack, is_own=rack == own)
        if has_budget and domain is None:
            advice = "see `esnode cluster status`"
            fail(f"no node of rack {rack} responded; {advice}", code=EXIT_DEGRADED)
        layout = layout_of(domain) if domain else _proposed_layout(rack, machines)
        problem = domain["grade_reason"] if domain and domain["grade"] == "C" else None
        if watts is None:
            if domain is None:
                fail(f"rack {rack} has no power budget; pass --budget WATTS", code=EXIT_USAGE)
            watts, peak_watts = int(domain["budget_watts"]), peak_watts or domain.get("peak_watts")
            watts, peak_watts = within_domains(rack, watts, peak_watts, layout, cluster)
        _check_peak(watts, peak_watts)
        slot_node_ids = {slot.node_id for slot in node_slots(layout)}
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
    return describe_capacity(
        rack, layout, watts, peak_watts, readings, added, problem, on_progress=on_progress
    )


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

"""`esnode power status`.

The agent's own rack is shown from its power document. For any other rack or domain, this module
builds a document with the keys `rack` and `asked_rack`, the agent's own rack. The presence of
`asked_rack` tells the two kinds apart.
"""

import json
import sys
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, TypeGuard, cast

import click

from esnode.base.clock import monotonic_seconds
from esnode.base.inputs.ranges import choices_text
from esnode.cli.cluster.status import WATCH_SECONDS_MIN
from esnode.cli.power.client import read_power
from esnode.cli.power.json_names import with_plainer_names
from esnode.cli.power.screen import render, render_other_rack
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail, wants_color
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import exits_on_error, note, query_endpoint
from esnode.cli.shared.text import echo, echo_colored, terminal_width
from esnode.model.documents.cluster import RackStatus
from esnode.model.documents.other_rack import OtherRack, OtherRackPower, OtherRackStatus
from esnode.model.documents.power import DomainStatus, NodePowerStatus
from esnode.model.domain_draw import with_draw
from esnode.model.power_states import FAULTY_NODE_STATES
from esnode.model.routes.power import RACK_POWER
from esnode.power.report.verdict import domain_problem
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.cluster_text import Units, colored, plain
from esnode.views.text.tables.table import TableStyle

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

_Status = NodePowerStatus | OtherRackStatus


@click.command()
@click.argument("rack_id", metavar="[RACK]", required=False)
@click.option("--rack", metavar="RACK", help="The same as the argument.")
@click.option("--gpus", "has_gpus", is_flag=True, help="Also show this node's devices.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power/1).")
@click.option(
    "--watch",
    "-w",
    is_flag=False,
    flag_value="2s",
    metavar="[TIME]",
    help="Refresh every TIME (default 2s).",
)
@click.option(
    "--units",
    type=click.Choice([unit.value for unit in Units]),
    default=Units.AUTO.value,
    help="Unit of power values.",
)
@click.pass_context
@exits_on_error
def status(
    ctx: click.Context,
    rack: str | None,
    has_gpus: bool,
    as_json: bool,
    watch: str | None,
    units: str,
    rack_id: str | None = None,
) -> None:
    """Show the budget, caps, draw and slots of RACK; the default is this agent's rack.

    RACK can also be a row or feed, such as row:a.

    Watts are whole-node inlet power. `-` means unknown, `~` an estimate. Grades: A enforced and
    metered, B enforced and modelled, C not enforced (the affected slots are listed). In shadow
    mode, the grade is C, and the caps that would apply are predicted.

    \b
    esnode power status
    esnode power status r02 --watch
    esnode power status --gpus --agent http://gpu-07:9100

    Exit codes: 0 grade A or B, or no budget at all; 1 grade C, an alarm, a line labelled `unmet`,
    or this node is parked or cannot set its cap; 3 agent not reachable.
    """
    if rack and rack_id and rack != rack_id:
        raise click.UsageError("pass either RACK or --rack")
    paint = colored if wants_color(ctx) else plain
    endpoint = query_endpoint(ctx)

    def predicted(domains: list[DomainStatus]) -> list[DomainStatus]:
        if not any(slot.get("is_observing") for domain in domains for slot in domain["slots"]):
            return domains
        from esnode.cli.power.shadow import with_prediction

        return [with_prediction(ctx, endpoint, domain) for domain in domains]

    def read() -> _Status:
        document = _read_rack(endpoint, rack or rack_id or None)
        with parsing_response(endpoint.shown):
            if not _is_other_rack(document):
                own = cast("NodePowerStatus", document)
                return own | {"currencies": predicted(own["currencies"])}
            power = _power_of(document["rack"])
            if "currencies" in power:
                power = {**power, "currencies": predicted(power["currencies"])}
            return document | {"rack": {**document["rack"], "power": power}}

    def show(document: _Status) -> str:
        style = TableStyle(width=terminal_width(), units=Units(units), paint=paint)
        with parsing_response(endpoint.shown):
            if _is_other_rack(document):
                return render_other_rack(document["rack"], str(document["asked_rack"]), style)
            return render(cast("NodePowerStatus", document), style, has_gpus=has_gpus)

    if watch is not None:
        interval = max(WATCH_SECONDS_MIN, seconds_of("--watch", watch))
        _watch(read, show, interval, as_json=as_json)
        return
    document = read()
    echo_colored(json.dumps(with_plainer_names(document), indent=2) if as_json else show(document))
    sys.exit(exit_code(document))


def _is_other_rack(document: _Status) -> TypeGuard[OtherRackStatus]:
    return "asked_rack" in document


def _power_of(rack: OtherRack) -> OtherRackPower:
    return rack.get("power") or {}


def exit_code(document: _Status) -> int:
    """Return 1 if the budget is not enforced, an alarm is active or this node is faulty."""
    # A document about another rack or domain is judged by its budgets, not by this node's state.
    if _is_other_rack(document):
        power = _power_of(document["rack"])
        domains = power.get("currencies") or ()
        if domains:
            is_bad = any(map(domain_problem, domains))
        else:  # only the rack's totals are known
            is_unknown = power.get("is_governed") and not power.get("grade")
            is_bad = is_unknown or power.get("grade") == "C"
        return EXIT_DEGRADED if is_bad else 0
    own = cast("NodePowerStatus", document)
    is_bad = (
        own["state"] in FAULTY_NODE_STATES
        or bool(own.get("alarms"))
        or any(map(domain_problem, own["currencies"]))
    )
    return EXIT_DEGRADED if is_bad else 0


def _read_rack(endpoint: AgentEndpoint, rack: str | None) -> _Status:
    """Fetch the power document of the local rack, or the totals and slots of another."""
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import CLUSTER_STATUS
    from esnode.model.routes.power import RACK_POWER
    from esnode.power.site.names import resolve_name

    if rack is None:
        return read_power(endpoint)
    document = fetch(endpoint, CLUSTER_STATUS)
    with parsing_response(endpoint.shown):
        agent_rack = str(document["asked"]["rack"])
        if agent_rack == rack:
            return read_power(endpoint)
        domains = document.get("domains", ())
        rack_ids = [entry["id"] for entry in document["racks"]]
        domain_ids = [entry["id"] for entry in domains]
        rack = resolve_name(rack, rack_ids, domain_ids)

        # A domain other than a rack, such as a row.
        if any(entry["id"] == rack and entry.get("parts") for entry in domains):
            fail(f"{rack} is divided; see `esnode power site status {rack}`", code=EXIT_USAGE)
        if domain_row := next((entry for entry in domains if entry["id"] == rack), None):
            return _other_rack(agent_rack, domain_row, fetch(endpoint, RACK_POWER, rack))

        rack_row = next((entry for entry in document["racks"] if entry["id"] == rack), None)
        if rack_row is None and any(rack in entry["racks"] for entry in domains):
            fail(f"rack {rack} has no node in the cluster", code=EXIT_DEGRADED)
        if rack_row is None:
            choices = choices_text(entry["id"] for entry in (*document["racks"], *domains))
            fail(f"unknown rack {rack}; known racks: {choices}", code=EXIT_USAGE)

    totals = rack_row.get("power") or {}
    detail = fetch(endpoint, RACK_POWER, rack)
    listed = [_with_site_verdict(domain, rack_row) for domain in detail.get("currencies") or ()]
    return _other_rack(agent_rack, rack_row, {**totals, **detail, "currencies": listed})


def _other_rack(
    asked_rack: str, row: Mapping[str, object], power: Mapping[str, object]
) -> OtherRackStatus:
    merged = cast("OtherRack", {**row, "power": power})
    return {"schema": RACK_POWER.schema, "asked_rack": asked_rack, "rack": merged}


def _with_site_verdict(domain: DomainStatus, rack: RackStatus) -> DomainStatus:
    """Only the cluster status knows what the budgets above a rack have left."""
    if "verdict" not in rack:
        return domain
    return {**domain, "verdict": with_draw(rack["verdict"], domain["total_draw"])}


def _watch(
    read: Callable[[], _Status],
    show: Callable[[_Status], str],
    interval_seconds: float,
    *,
    as_json: bool,
) -> None:
    """Refresh until Ctrl-C. Once something was shown, an unreachable agent does not end this."""
    from esnode.cli.live import Screen
    from esnode.client import AgentUnreachable

    is_terminal = sys.stdout.isatty() and not as_json
    screen = Screen(is_colored=False)
    last_output = ""
    try:
        while True:
            started_at = monotonic_seconds()
            try:
                document = read()
                last_output = (
                    json.dumps(with_plainer_names(document)) if as_json else show(document)
                )
                if is_terminal:
                    screen.draw("esnode power status   Ctrl-C to exit", last_output)
                else:
                    echo_colored(last_output if as_json else f"{last_output}\n")
            except AgentUnreachable as error:
                if not last_output:
                    raise
                if is_terminal:
                    screen.draw(f"AGENT UNREACHABLE, showing stale data: {error}", last_output)
                else:
                    note(f"esnode: {error}")
            # The time that the refresh took counts towards the interval.
            time.sleep(max(0.0, started_at + interval_seconds - monotonic_seconds()))
    except KeyboardInterrupt:
        if is_terminal:
            echo()

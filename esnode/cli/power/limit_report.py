"""`esnode power limit report`: what the racks drew under a limit.

Each node records its whole rack's draw during a temporary limit. A daily limit has one *occurrence*
for each day. The command asks a few nodes of each rack, and shows the most complete record.
"""

import json
import re
from typing import TYPE_CHECKING

import click

from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.html_output import with_html, write_html
from esnode.cli.shared.options import control_endpoint, exits_on_error, with_socket
from esnode.cli.shared.text import echo
from esnode.sdk.base.errors import parsing_response

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from esnode.client import AgentEndpoint
    from esnode.model.documents.limits import (
        LimitDocument,
        LimitRecord,
        LimitReport,
        RackLimitReport,
    )
    from esnode.power.budgets.inventory import InventoryNode

_WITNESSES_MAX = 5
"""How many nodes of a rack are asked for their record."""
_CLOCK_ERROR_SECONDS_MAX = 3.0
_THREADS = 8
_FINAL_SECONDS = 5
"""The time for every node to learn of a cancellation, and to take its last sample."""


@click.command()
@click.argument("limit_id", metavar="ID")
@click.option(
    "--date",
    "day",
    type=click.DateTime(["%Y-%m-%d"]),
    metavar="DATE",
    help="Of a daily limit: the occurrence that started on this day (UTC); default: the latest.",
)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.power_limit_report/1).")
@with_html
@with_socket
@click.pass_context
@exits_on_error
def report(
    ctx: click.Context,
    limit_id: str,
    day: datetime | None,
    as_json: bool,
    socket_path: str | None,
) -> None:
    """Chart the draw against a limit, with time to comply, energy shed and any breach.

    Exits with 1 if a rack did not meet the limit, or its record is missing or incomplete.

    \b
    esnode power limit report 3f9c01ab
    """
    from concurrent.futures import ThreadPoolExecutor

    from esnode.base.clock import unix_seconds
    from esnode.base.times import utc_text
    from esnode.cli.shared.text import terminal_width
    from esnode.client.routes import fetch
    from esnode.model.routes.cluster import CLUSTER_STATUS
    from esnode.power.budgets.inventory import read_machines
    from esnode.power.report.status_limits import OVER
    from esnode.sdk.curtailment.limit_status import fetch_limits, find_limit
    from esnode.views.text.power.limit_report import limit_page, render_limit_report

    endpoint = control_endpoint(ctx, socket_path)
    known = {entry["id"]: entry for entry in fetch_limits(endpoint)["limits"]}
    # Nodes keep their records after a limit is discarded, or its key is revoked.
    is_full_id = re.fullmatch("[0-9a-f]{8}", limit_id.lower())
    limit_id = limit_id.lower() if is_full_id else find_limit(known, limit_id)
    limit = known.get(limit_id)
    cluster = fetch(endpoint, CLUSTER_STATUS)
    with parsing_response(endpoint.shown):
        machines = read_machines(cluster)
    path = f"/v1/power/limits/{limit_id}" + ("" if day is None else f"?date={day.date()}")
    names = sorted({node.rack for node in machines}) if limit is None else limit["rack_watts"]
    # The record of an earlier day says nothing about the present or last occurrence.
    has_begun = day is None and limit and limit["state"] in ("active", "recovering", *OVER)
    since = limit["start_unix_seconds"] if limit and has_begun else 0
    with ThreadPoolExecutor(_THREADS) as pool:
        racks = list(
            pool.map(lambda name: _read_rack(endpoint, machines, name, path, since), names)
        )
    records = [rack["record"] for rack in racks if rack["record"]]
    if limit is None:
        if not records:
            find_limit(known, limit_id)  # exits
        limit = _describe_discarded(records)
        racks = [rack for rack in racks if rack["record"]]
    if day is not None and not records:
        fail(f"no node has a record of limit {limit_id} on {day.date()}", code=EXIT_DEGRADED)
    if limit["state"] == "scheduled" and not records:
        start = utc_text(limit["start_unix_seconds"])
        fail(f"limit {limit_id} has no record; it next starts at {start}", code=EXIT_DEGRADED)
    # A concurrent command can take a rack out of the limited domain.
    for rack in racks:
        left_at = limit.get("departures_unix_seconds", {}).get(rack["rack"])
        if left_at and rack["record"] and left_at < rack["record"]["end_unix_seconds"]:
            if rack["is_met"] is not False:
                rack["is_met"] = None
            rack["causes"].append(f"a rack left at {utc_text(left_at)}, and was no longer limited")
    document: LimitReport = {
        "schema": "esnode.power_limit_report/1",
        "limit": limit,
        "racks": racks,
        "is_provisional": may_still_change(limit, records, unix_seconds()),
    }
    if as_json:
        echo(json.dumps(document, indent=2))
    else:
        echo(render_limit_report(document, terminal_width()))
    write_html(ctx, lambda: limit_page(document))
    ctx.exit(0 if all(rack["is_met"] for rack in racks) else EXIT_DEGRADED)


def may_still_change(limit: LimitDocument, records: Sequence[LimitRecord], now: float) -> bool:
    """Whether the records may still change."""
    end = max((record["end_unix_seconds"] for record in records), default=0)
    return now < min(end, limit["end_unix_seconds"]) + _FINAL_SECONDS


def _describe_discarded(records: Sequence[LimitRecord]) -> LimitDocument:
    """Describe a limit that the log no longer has, from the nodes' records of it."""
    first = records[0]
    return {
        "id": first["id"],
        "state": "ended",
        "rack_watts": {record["rack"]: record["limit_watts"] for record in records},
        "start_unix_seconds": first["start_unix_seconds"],
        "end_unix_seconds": first["end_unix_seconds"],
        "repeats_until_unix_seconds": None,
        "ramp_seconds": 0,
        "reason": "",
        "operator": "a key that was revoked, or has signed many limits since",
    }


def _read_rack(
    endpoint: AgentEndpoint, machines: Sequence[InventoryNode], rack: str, path: str, since: int
) -> RackLimitReport:
    """Return the fullest record among a few nodes of a rack whose clocks agree with ours."""
    import msgspec

    from esnode.base.clock import unix_seconds
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.power.budgets.inventory import read_domains
    from esnode.power.curtailment.occurrence import Occurrence, report_rack
    from esnode.sdk.base.context import read_rack_power
    from esnode.sdk.forecast.demand import node_reader

    records = []
    problems = []
    nodes = [node for node in machines if node.rack == rack]
    if ":" in rack:  # another kind of domain, such as row:a
        domains = read_domains(read_rack_power(endpoint, rack, ""))
        nodes = [
            node for node in machines if any(domain.slot_of(node.node_id) for domain in domains)
        ]

    # Ask the nodes that are reporting first.
    for node in sorted(nodes, key=lambda node: (not node.is_reporting, node.name))[:_WITNESSES_MAX]:
        try:
            # The node's time must lie within the request's duration, give or take the error.
            earliest = unix_seconds() - _CLOCK_ERROR_SECONDS_MAX
            answer = node_reader(endpoint, endpoint, node)(path, schema="esnode.power_limit/")
            latest = unix_seconds() + _CLOCK_ERROR_SECONDS_MAX
            if not earliest <= answer["now_unix_seconds"] <= latest:
                problems.append(f"the clock of {node.name} is wrong")
            elif answer["record"] is None or answer["record"]["start_unix_seconds"] < since:
                problems.append(f"{node.name} recorded nothing")
            else:
                record = msgspec.convert(answer["record"], Occurrence)
                records.append((record, node.name, answer["now_unix_seconds"]))
        except AgentRefused, AgentUnreachable, KeyError, TypeError, msgspec.ValidationError:
            problems.append(f"{node.name} did not answer")
    if not records:
        return report_rack(rack, None, None, f"no record: {'; '.join(problems) or 'no nodes'}")
    # The latest occurrence, and of that the most complete record.
    record, name, now = max(
        records, key=lambda entry: (entry[0].start_unix_seconds, entry[0].completeness)
    )
    return report_rack(rack, record, name, now_unix_seconds=now)

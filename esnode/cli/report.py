"""`esnode report`: what jobs used, cost and gained, across the cluster."""

import csv
import io
import json
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import click

from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.html_output import with_html, write_html
from esnode.cli.shared.options import exits_on_error, note, parsing_response, query_endpoint
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import echo, echo_document, fitted, progress_line
from esnode.display._gain import points_text
from esnode.display.text import UNKNOWN, number, one_line, table
from esnode.inputs._ranges import range_list
from esnode.inputs.errors import shortened_list
from esnode.runtime.clock import unix_seconds

if TYPE_CHECKING:
    from esnode.cli.report_racks import ReportRacks
    from esnode.client import AgentEndpoint
    from esnode.display.html_page import Page

_Row = Mapping[str, Any]
_TIMEOUT_SECONDS = 340.0
"""The agent asks every node, and takes up to 295 s for 10,000."""
_NAMES_SHOWN = 5
_BARS_MAX = 12
_ESTIMATES = "SLOWDOWN, SAVED KWH and GAINED H are estimated from a speed curve, unless marked *."
_CSV_COLUMNS = (
    "name", "kind", "id", "user", "nodes", "gpu_hours", "idle_gpu_hours", "energy_kilowatt_hours",
    "idle_kilowatt_hours", "is_estimated", "unmetered_gpu_hours", "cost", "currency",
    "carbon_kilograms", "capped_gpu_hours", "slowdown_ratio", "saved_kilowatt_hours",
    "gained_gpu_hours", "gained_ratio", "first_token_seconds", "next_token_seconds",
)  # fmt: skip
_FIGURES = ("GPU-H", "KWH", "COST", "CO2 KG", "CAPPED H", "SLOWDOWN", "SAVED KWH", "GAINED H")
_LATENCIES = {"first_token_seconds": "TTFT MS", "next_token_seconds": "TPOT MS"}
_LATENCY_NOTE = (
    "TTFT and TPOT are the inference servers' own mean times to the first token, and for each "
    "later token."
)


@click.command()
@click.option(
    "--since",
    default="7d",
    show_default=True,
    metavar="TIME",
    help="Start: an age (24h) or a UTC time (2026-11-01), rounded down to the hour.",
)
@click.option("--until", metavar="TIME", help="End, rounded up to the hour. Default: now.")
@click.option(
    "--by",
    type=click.Choice(["job", "user", "account", "node", "rack"]),
    default="job",
    show_default=True,
    help="What a row stands for. Accounts are Slurm's.",
)
@click.option("--job", default="", metavar="JOB", help="Only this job, by name or full id.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.report/1).")
@click.option("--csv", "as_csv", is_flag=True, help="As CSV, without the total.")
@with_html
@click.pass_context
@exits_on_error
def report(
    ctx: click.Context,
    since: str,
    until: str | None,
    by: str,
    job: str,
    *,
    as_json: bool,
    as_csv: bool,
) -> None:
    """Show GPU-hours, energy, cost and slowdown across the cluster.

    Covers esnode jobs, Slurm jobs, pods and idle GPUs for up to 90 days. Energy is that of the
    GPUs. CAPPED H is GPU-hours at a lowered power limit, and SLOWDOWN the speed that limits cost.
    SAVED KWH is what policies saved. GAINED H is the extra work, in GPU-hours at full speed, over
    an equal static cap for each node under the tightest budget; it can be negative. These last
    three are estimates, but a SLOWDOWN marked * was measured on the job itself. For a rack in
    shadow mode, the slowdown and gain under its budget are predicted from the recorded demand.
    A scraped inference server also shows its own mean latency.

    \b
      esnode report --since 7d
      esnode report --by user --since 2026-11-01 --until 2026-12-01 --csv

    Exit codes: 0 complete, 1 a node's usage is missing or cannot be recorded, 2 usage error,
    3 agent unreachable.
    """
    from esnode.cli.report_racks import ReportRacks, prediction_lines
    from esnode.client import AgentRefused

    if as_json and as_csv:
        raise click.UsageError("pass either --json or --csv")
    period = {"since": max(0.0, parse_since(since))}
    if until is not None:
        period["until"] = min(parse_since(until, "--until"), unix_seconds() + 86400)
    if period["since"] >= min(period.get("until", float("inf")), unix_seconds()):
        raise click.UsageError("--since must be in the past, and before --until")
    endpoint = query_endpoint(ctx)
    try:
        with progress_line() as show:
            show("asking every node for its usage")
            document = fetch_report(endpoint, by=by, job=job, **period)
    except AgentRefused as error:
        if error.status != 404:
            raise
        fail(f"{endpoint.shown} has no usage report; upgrade its agent.", code=EXIT_DEGRADED)
    with parsing_response(endpoint.shown):
        racks = ReportRacks(ctx, endpoint, document)
        if not (as_csv or job):
            document["predictions"] = racks.predictions()
        if as_json:
            echo(json.dumps(document, indent=2))
        elif as_csv:
            echo_document(_csv(document))
        elif document["rows"]:
            echo(table(*_table(document), widest={0: 48}))
            echo(fitted("\n".join(("", *_notes(document))), indent=2))
        else:
            note(f"no GPU usage{f' of job {job}' if job else ''} is recorded in that period")
        if not (as_json or as_csv) and (lines := list(prediction_lines(document))):
            echo(fitted("\n".join(("", *lines)), indent=2))
        warnings = list(_warnings(document))
        write_html(ctx, lambda: _page(document, racks))
    for warning in warnings:
        note(f"warning: {one_line(warning)}")
    if warnings:
        ctx.exit(EXIT_DEGRADED)


def fetch_report(endpoint: "AgentEndpoint", **query: object) -> dict[str, Any]:
    """Fetch the report of all nodes."""
    from esnode.client import request_document

    path = f"/v1/report?{urlencode(query, errors='replace')}"
    return request_document(
        endpoint, path, schema="esnode.report/", timeout_seconds=_TIMEOUT_SECONDS
    )


def _page(document: _Row, racks: "ReportRacks") -> "Page":
    from esnode.cli.report_racks import prediction_lines
    from esnode.display import html_page as html

    total, slowdown = document["total"], document["total"]["slowdown_ratio"]
    conclusion = [
        f"{_amount(total['gpu_hours'])} GPU-hours were recorded, which used "
        f"{_amount(total['energy_kilowatt_hours'])} kWh.",
        *(
            []
            if slowdown is None
            else [f"Power limits slowed work by an estimated {slowdown:.0%}."]
        ),
        *_gain(total),
        *prediction_lines(document),
        *(f"Incomplete: {warning}." for warning in _warnings(document)),
    ]
    page = html.Page(f"GPU usage by {document['by']}", conclusion)
    racks.add_charts(page)
    for heading, key, unit in (
        ("Most energy", "energy_kilowatt_hours", "kWh"),
        ("Largest gains and losses against static caps", "gained_gpu_hours", "GPU-hours"),
    ):
        bars = [(_labels(row)[0], row[key]) for row in document["rows"] if row[key]]
        bars.sort(key=lambda bar: -abs(bar[1]))
        page.add(heading, html.bar_chart(bars[:_BARS_MAX], unit))
    page.add("Usage", html.table(*_table(document)))
    page.add("Assumptions", html.paragraphs([*_notes(document), _ESTIMATES]))
    return page


def _table(document: _Row) -> tuple[list[str], list[list[str]], range]:
    """Return the header, the rows and the numeric columns."""
    by = document["by"]
    labels = ["JOB", "KIND", "ID", "USER"] if by == "job" else [by.upper()]
    rows = [[*_labels(row)[: len(labels)], *_figures(row)] for row in document["rows"]]
    rows.append(["TOTAL", *[""] * (len(labels) - 1), *_figures(document["total"])])
    header = [*labels, *_FIGURES]
    if _has_latency(document):
        at = header.index("CAPPED H") + 1
        header[at:at] = _LATENCIES.values()
        without_total: list[_Row] = [*document["rows"], {}]
        for cells, row in zip(rows, without_total, strict=True):
            cells[at:at] = (
                number(row.get(key) and 1000 * row[key], digits=0) for key in _LATENCIES
            )
    return header, rows, range(len(labels), len(header))


def _has_latency(document: _Row) -> bool:
    return any(row.get(key) is not None for row in document["rows"] for key in _LATENCIES)


def _labels(row: _Row) -> list[str]:
    if row["kind"] in ("idle", "unobserved", "unmanaged"):
        return [f"({row['kind']})", "", "", ""]
    job_id = (row["id"] or "")[-8:] if row["kind"] == "esnode" else row["id"]
    is_repeated = job_id == row["name"] or not job_id
    kind = "pod" if row["kind"] == "kubernetes" else row["kind"]
    return [row["name"] or "(unknown)", kind, "" if is_repeated else job_id, row["user"] or UNKNOWN]


def _figures(row: _Row) -> list[str]:
    def apportioned(key: str, unit: str = "") -> str:
        return "~" * (row["is_estimated"] and row[key] is not None) + _amount(row[key]) + unit

    slowdown, gained = row["slowdown_ratio"], row["gained_gpu_hours"]
    mark = "*" if row.get("is_slowdown_measured") else ""
    return [
        apportioned("gpu_hours"),
        apportioned("energy_kilowatt_hours"),
        apportioned("cost", f" {row['currency']}" if row["currency"] else ""),
        apportioned("carbon_kilograms"),
        _amount(row["capped_gpu_hours"]),
        UNKNOWN if slowdown is None else f"{mark}{slowdown:.0%}",
        _amount(row["saved_kilowatt_hours"]),
        "+" * bool(gained and gained > 0) + _amount(gained),
    ]


def _amount(value: float | None) -> str:
    """Format with two decimals, or more if a small amount would look like zero."""
    if value and abs(value) < 0.0001:
        return "-0.0001" if value < 0 else "0.0001"
    return number(value, digits=4 if value and abs(value) < 0.01 else 2)


def _notes(document: _Row) -> Iterator[str]:
    total, nodes = document["total"], document["nodes"]
    first = min(filter(None, (node["recorded_since"] for node in nodes)), default="")
    count = f"{len(nodes)}/{len(nodes) + len(document['unreachable'])}"
    start = max(first, document["since"])
    origin = " (the hour of the oldest record)" if start != document["since"] else ""
    yield f"GPU usage from {start}{origin} to {document['until']}; {count} nodes reporting."
    if late := [node["name"] for node in nodes if (node["recorded_since"] or "") > start]:
        yield f"The records of {shortened_list(late, _NAMES_SHOWN)} begin later."
    if total["idle_kilowatt_hours"] and document["by"] in ("node", "rack"):
        idle = _amount(total["idle_gpu_hours"]), _amount(total["idle_kilowatt_hours"])
        yield f"Idle GPUs account for {idle[0]} GPU-hours and {idle[1]} kWh of the total."
    if energies := [node for node in nodes if node.get("node_kilowatt_hours") is not None]:
        mark = "~" * any(node["is_node_estimated"] for node in energies)
        amount = _amount(sum(node["node_kilowatt_hours"] for node in energies))
        who = "the node" if count == "1/1" else f"{len(energies)}/{count.partition('/')[2]} nodes"
        yield f"The table covers only GPUs. With CPUs and the rest, {who} drew {mark}{amount} kWh."
    else:
        yield "The table covers only GPUs, without CPUs and the rest of each node."
    yield from _gain(total)
    if _has_latency(document):
        yield _LATENCY_NOTE
    if any(row["is_estimated"] for row in document["rows"]):
        yield "~ is estimated: the GPU was shared or partitioned, or had no usable energy counter."
    if any(row.get("is_slowdown_measured") for row in document["rows"]):
        yield "* marks a slowdown that was measured on the job itself, not estimated."
    if total["unmetered_gpu_hours"]:
        yield f"Energy is missing for {_amount(total['unmetered_gpu_hours'])} GPU-hours."
    if total["energy_kilowatt_hours"] is not None:
        if total["cost"] is None:
            yield "Cost needs energy_price_per_kilowatt_hour, in one currency, on every node."
        if total["carbon_kilograms"] is None:
            yield "CO2 needs carbon_intensity_grams_per_kilowatt_hour on every node."


def _gain(total: _Row) -> Iterator[str]:
    if (points := total.get("gained_points")) is not None:
        yield f"Under rack budgets, work ran {points_text(points)} static equal caps (estimated)."
    elif (hours := total["gained_gpu_hours"]) is not None:  # partly recorded by older agents
        yield f"Estimated gain over static equal caps: {_amount(hours)} GPU-hours."


def _warnings(document: _Row) -> Iterator[str]:
    by_reason: dict[str, list[str]] = {}
    for name, reason in document["unreachable"].items():
        by_reason.setdefault(reason, []).append(name)
    for reason, names in by_reason.items():
        if len(names) > _NAMES_SHOWN:
            yield f"{range_list(names, 32)} did not answer ({reason}); their usage is missing"
        else:
            yield from (f"{one} did not answer ({reason}); its usage is missing" for one in names)
    for node in document["nodes"]:
        if node["error"]:
            yield f"{node['name']}: {node['error']}"


def _csv(document: _Row) -> str:
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow((*_CSV_COLUMNS, "since", "until"))
    for row in document["rows"]:
        named = {**row, "name": row["name"] or _labels(row)[0]}
        cells = [_cell(named.get(key)) for key in _CSV_COLUMNS]
        writer.writerow((*cells, document["since"], document["until"]))
    return text.getvalue()


def _cell(value: object) -> object:
    """Keep spreadsheets from running text as a formula, also if they split cells at semicolons."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        value = " ".join(value)
    if not isinstance(value, str):
        return value
    parts = one_line(value).split(";")
    return ";".join(f"'{part}" if _is_formula(part) else part for part in parts)


def _is_formula(text: str) -> bool:
    return text.lstrip(' "').startswith(("=", "+", "-", "@"))

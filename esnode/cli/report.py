"""`esnode report`: what jobs used and cost, across the cluster."""

import csv
import io
import json
from typing import TYPE_CHECKING

import click

from esnode.base.clock import unix_seconds
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.html_output import with_html, write_html
from esnode.cli.shared.options import exits_on_error, note, query_endpoint
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import echo, echo_document, fitted, progress_line
from esnode.model.documents.report import UsageReport
from esnode.sdk.base.errors import parsing_response
from esnode.sdk.insights import fetch_report
from esnode.views.text.text import one_line, table
from esnode.views.text.usage import (
    amount_text,
    copy_notes,
    row_labels,
    slowdown_lines,
    usage_notes,
    usage_table,
    usage_warnings,
)

if TYPE_CHECKING:
    from esnode.cli.report_racks import ReportRacks
    from esnode.insights.accounting.report import Report
    from esnode.views.text.html_page import Page


_BARS_MAX = 12
_ESTIMATES = "SLOWDOWN and SAVED KWH are estimated from a speed curve, unless marked *."
_CSV_COLUMNS = (
    "name", "kind", "id", "user", "nodes", "gpu_hours", "idle_gpu_hours", "energy_kilowatt_hours",
    "idle_kilowatt_hours", "is_estimated", "unmetered_gpu_hours", "cost", "currency",
    "carbon_kilograms", "capped_gpu_hours", "slowdown_ratio", "saved_kilowatt_hours",
    "gained_gpu_hours", "gained_ratio", "first_token_seconds", "next_token_seconds",
)  # fmt: skip
_LATER_CSV_COLUMNS = (
    "unused_gpu_hours",
    "unused_kilowatt_hours",
    "use_unknown_gpu_hours",
    "charge",
)
"""These follow the period, so that the released columns keep their positions."""


@click.command()
@click.option(
    "--since",
    default="7d",
    show_default=True,
    metavar="TIME",
    help="Start: an age (24h) or a UTC time (2026-11-01), rounded down to the hour.",
)
@click.option("--until", metavar="TIME", help="End, rounded down to the hour. Default: now.")
@click.option(
    "--by",
    type=click.Choice(["job", "user", "account", "node", "rack", "day"]),
    default="job",
    show_default=True,
    help="What a row stands for. An account is a Unix group, or Slurm's account. Days are in UTC.",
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
    GPUs. UNUSED H is GPU-hours that a job held at under 1% utilization for a minute or more.
    CAPPED H is GPU-hours at a lowered power limit, and SLOWDOWN the speed that limits cost.
    SAVED KWH is what policies saved. These last two are estimates, but a SLOWDOWN marked * was
    measured on the job itself. For a rack in shadow mode, the slowdown under its budget is
    predicted from the recorded demand, and compared with tuned caps and the best fixed limits.
    A scraped inference server also shows its own mean latency. The usage of a node that is down or
    removed comes from a peer's copy.

    \b
      esnode report --since 7d --by day
      esnode report --by user --since 2026-11-01 --until 2026-12-01 --csv

    Exit codes: 0 complete, 1 a node's usage is missing or cannot be recorded, 2 usage error,
    3 agent unreachable.
    """
    from esnode.cli.report_racks import ReportRacks, prediction_lines
    from esnode.client import AgentRefused

    if as_json and as_csv:
        raise click.UsageError("pass either --json or --csv")
    period = {"since": max(0.0, parse_since(since))}
    now = unix_seconds()
    # The agent decides when the present is, because its clock may differ.
    if until is not None and (end := parse_since(until, "--until")) < now:
        period["until"] = end
    if period["since"] >= period.get("until", now):
        raise click.UsageError("--since must be in the past, and before --until")
    endpoint = query_endpoint(ctx)
    try:
        with progress_line() as show:
            show("asking every node for its usage")
            usage = fetch_report(endpoint, by=by, job=job, **period)
    except AgentRefused as error:
        if error.status == 400 and by == "day" and "'day'" in str(error):  # COMPAT(0.13)
            fail(f"{endpoint.shown} cannot report by day; upgrade its agent.", code=EXIT_USAGE)
        if error.status != 404:
            raise
        fail(f"{endpoint.shown} has no usage report; upgrade its agent.", code=EXIT_DEGRADED)
    with parsing_response(endpoint.shown):
        racks = ReportRacks(ctx, endpoint, usage)
        predictions = [] if as_csv or job else racks.predictions()
        document: Report = {**usage, "predictions": predictions}
        if as_json:
            echo(json.dumps(usage if job else document, indent=2))
        elif as_csv:
            echo_document(report_csv(document))
            for line in copy_notes(document):
                note(f"note: {line}")
        elif document["rows"]:
            echo(table(*usage_table(document), widest={0: 48}))
            echo(fitted("\n".join(("", *usage_notes(document))), indent=2))
        else:
            subject = f" of job {job}" if job else ""
            note(f"no GPU usage{subject} is recorded in that period")
        if not (as_json or as_csv) and (lines := list(prediction_lines(document))):
            echo(fitted("\n".join(("", *lines)), indent=2))
        warnings = list(usage_warnings(document))
        write_html(ctx, lambda: _page(document, racks))
    for warning in warnings:
        note(f"warning: {one_line(warning)}")
    if warnings:
        ctx.exit(EXIT_DEGRADED)


def _page(document: Report, racks: ReportRacks) -> Page:
    from esnode.cli.report_racks import prediction_lines
    from esnode.views.text import html_page as html

    total = document["total"]
    conclusion = [
        f"{amount_text(total['gpu_hours'])} GPU-hours were recorded, which used "
        f"{amount_text(total['energy_kilowatt_hours'])} kWh."
    ]
    conclusion += slowdown_lines(total)
    conclusion += prediction_lines(document)
    conclusion += (f"Incomplete: {warning}." for warning in usage_warnings(document))
    page = html.Page(f"GPU usage by {document['by']}", conclusion)
    racks.add_charts(page)
    bars = [
        (row_labels(row)[0], energy)
        for row in document["rows"]
        if (energy := row["energy_kilowatt_hours"])
    ]
    bars.sort(key=lambda bar: -bar[1])
    page.add("Most energy", html.bar_chart(bars[:_BARS_MAX], "kWh"))
    page.add("Usage", html.table(*usage_table(document)))
    page.add("Assumptions", html.paragraphs([*usage_notes(document), _ESTIMATES]))
    return page


def report_csv(document: UsageReport) -> str:
    """Render a usage report as CSV."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow((*_CSV_COLUMNS, "since", "until", *_LATER_CSV_COLUMNS))
    for row in document["rows"]:
        named = {**row, "name": row["name"] or row_labels(row)[0]}
        cells = [_cell(named.get(key)) for key in _CSV_COLUMNS]
        later = (row.get(key) for key in _LATER_CSV_COLUMNS)
        writer.writerow((*cells, document["since"], document["until"], *later))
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

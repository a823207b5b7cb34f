"""`esnode history`: chart or export a metric's recent past."""

import csv
import io
import json
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from esnode.cli.history.chart import AXIS_WIDTH, render_charts
from esnode.cli.shared.context import EXIT_DEGRADED, fail
from esnode.cli.shared.options import exits_on_error, note, query_endpoint
from esnode.cli.shared.params import SECONDS
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import echo, echo_document, terminal_width
from esnode.model.documents.history import HistoryDocument
from esnode.model.routes.node import HISTORY
from esnode.sdk.base.errors import parsing_response

if TYPE_CHECKING:
    from esnode.model.routes.route import Query

TIMEOUT_SECONDS = 120.0


@click.command()
@click.argument("metric", required=False)
@click.option(
    "--since",
    type=parse_since,
    default="1h",
    show_default=True,
    metavar="TIME",
    help="Start: an age (6h) or a UTC time (2026-11-30T12:00).",
)
@click.option(
    "--until",
    type=lambda text: parse_since(text, "--until"),
    metavar="TIME",
    help="End; default: now.",
)
@click.option("--step", type=SECONDS, metavar="DURATION", help="Average over steps of this length.")
@click.option("--rate", "is_rate", is_flag=True, help="Show a counter's increase per second.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.history/1).")
@click.option("--csv", "as_csv", is_flag=True, help="As CSV: time, series, value.")
@click.option(
    "--import",
    "source",
    type=click.Path(exists=True, path_type=Path),
    metavar="DIR",
    help="Import the history blocks of esnode-core instead.",
)
@click.pass_context
@exits_on_error
def history(
    ctx: click.Context,
    metric: str | None,
    since: float,
    until: float | None,
    step: float | None,
    source: Path | None,
    *,
    is_rate: bool,
    as_json: bool,
    as_csv: bool,
) -> None:
    """Chart or export the local history of a metric. Needs enable_local_tsdb.

    METRIC is a name from `esnode metrics` or a PREFIX*, optionally with labels. The prefix esnode_
    can be left out.

    \b
      esnode history node_power_watts --since 6h
      esnode history 'gpu_clock_hertz{clock="sm"}' --csv
      esnode history gpu_energy_joules_total --rate
      esnode history --import /var/lib/esnode/tsdb

    Exit codes: 0 success, 1 no samples, 2 usage error, 3 agent unreachable.
    """
    from esnode.client.routes import fetch

    if bool(metric) == bool(source):
        raise click.UsageError("pass either a METRIC, such as node_power_watts, or --import DIR")
    if as_json and as_csv:
        raise click.UsageError("pass either --json or --csv")
    if source:
        from esnode.cli.history.importing import import_blocks

        return import_blocks(ctx, source)
    times = {"from": since, "to": until, "step": step}
    plot_width = max(20, (terminal_width() or 100) - AXIS_WIDTH)
    query: Query = {
        "metric": metric,
        "rate": int(is_rate),
        "points": 0 if as_json or as_csv else plot_width,
        **{name: max(0, round(value * 1000)) for name, value in times.items() if value is not None},
    }
    endpoint = query_endpoint(ctx)
    document = fetch(endpoint, HISTORY, query=query, timeout_seconds=TIMEOUT_SECONDS)
    with parsing_response(endpoint.shown):
        if document["recording_error"]:
            note(f"warning: recording is paused: {document['recording_error']}")
        if as_json:
            echo(json.dumps(document))
        elif as_csv:
            echo_document(_csv(document))
        elif document["series"]:
            echo(render_charts(document, is_rate=is_rate, plot_width=plot_width))
        if not document["series"]:
            similar = ", ".join(document["similar"])
            advice = f"did you mean {similar}?" if similar else "`esnode metrics` lists the series"
            if not similar and "{" in str(metric):
                advice = "omit the labels to see the recorded series"
            fail(f"no samples of {metric} in that period; {advice}", code=EXIT_DEGRADED)
    return None


def _csv(document: HistoryDocument) -> str:
    """Return the samples as CSV.

    Labels stay behind the metric name, so a spreadsheet never reads one as a formula.
    """
    from esnode.insights.history.series import series_key

    output = io.StringIO()
    writer = csv.writer(output, lineterminator="\n")
    writer.writerow(("time", "series", "value"))
    for series in document["series"]:
        key = series_key(series["name"], series["labels"])
        for at_ms, value in series["points"]:
            timestamp = datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")
            writer.writerow((timestamp.replace("+00:00", "Z"), key, value))
    return output.getvalue()

"""`esnode cluster alerts`."""

import json
import sys
import textwrap
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial

import click

from cluster.status.conditions import Severity
from esnode.base.inputs.ranges import range_list
from esnode.base.text import short_duration
from esnode.cli.cluster.alert_test import send_test_alert
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_ISOLATED, wants_color
from esnode.cli.shared.options import control_endpoint, exits_on_error, query_endpoint
from esnode.cli.shared.text import echo, echo_colored, terminal_width
from esnode.client import problems_query
from esnode.client.routes import fetch
from esnode.model.documents.cluster import Alert
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.sdk.alerts import read_alerts
from esnode.sdk.base.errors import parsing_response
from esnode.views.text.alert_advice import shared_ignore_advice
from esnode.views.text.alerts import alert_place, alert_text, one_for_each_cause
from esnode.views.text.cluster_text import Painter, cell_text, colored, plain
from esnode.views.text.folding import RUNS_MAX, TROUBLED_MAX, generic

_SEVERITIES = [severity.value for severity in Severity]
_NAMES_MAX = 3
_PLACE_WIDTH = 40


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_alerts/1).")
@click.option(
    "--severity",
    type=click.Choice(_SEVERITIES),
    default="info",
    show_default=True,
    help="List only alerts of at least this severity.",
)
@click.option(
    "--test",
    "is_test",
    is_flag=True,
    help="Send a test alert to this node's receivers, and print their answers. Exits with 1 if "
    "one fails.",
)
@click.pass_context
@exits_on_error
def alerts(ctx: click.Context, as_json: bool, severity: str, is_test: bool = False) -> None:
    """List every active condition and firing policy of all nodes, worst first.

    Each alert has its age and, if a person should act, the next step.

    \b
    esnode cluster alerts
    esnode cluster alerts --severity critical --json
    esnode cluster alerts --test

    Exit codes: 0 nothing listed needs attention, 1 a warning or critical alert is listed, 2 usage
    error or no cluster, 3 agent unreachable, 5 partitioned from the rest of the cluster.
    """
    if is_test:
        send_test_alert(ctx, as_json=as_json)
    endpoint = query_endpoint(ctx)
    query = None if as_json and severity == "info" else problems_query()
    status = fetch(endpoint, CLUSTER_STATUS, query=query)
    with parsing_response(endpoint.shown):
        has_socket = not (ctx.find_root().obj or {}).get("agent_url")
        document = read_alerts(status, control_endpoint(ctx) if has_socket else None)
    below = _SEVERITIES[_SEVERITIES.index(severity) + 1 :]
    listed = [alert for alert in document["alerts"] if alert["severity"] not in below]
    if as_json:
        echo(json.dumps(document | {"alerts": listed}, indent=2))
    else:
        paint = colored if wants_color(ctx) else plain
        echo_colored(render(listed, document["incomplete_nodes"], paint))
        if severity == "info" and (racks := status.get("summarized_racks")):
            echo(f"{len(racks):,} racks report no problem; --json lists their routine notices too.")
    if status["cluster"]["state"] == "isolated":
        sys.exit(EXIT_ISOLATED)
    sys.exit(EXIT_DEGRADED if any(alert["severity"] != "info" for alert in listed) else 0)


def render(listed: Sequence[Alert], incomplete: Sequence[str], paint: Painter) -> str:
    """Render one row for each group of equal alerts, and the counts by severity."""
    listed = one_for_each_cause(listed)
    # In a long list, alerts that differ only in the name of their place count as equal.
    is_long = len(listed) > TROUBLED_MAX
    groups: dict[tuple[str, str, str], list[Alert]] = {}
    for alert in listed:
        text = generic(alert_text(alert), _name(alert)) if is_long else alert_text(alert)
        groups.setdefault((alert["severity"], alert["code"], text), []).append(alert)

    places = {key: _place_cell(group) for key, group in groups.items()}
    width = max(map(len, ("WHERE", *places.values())))
    head = f"{'SEVERITY':<8}  {'WHERE':<{width}}  {'AGE':>4}  "
    # Without a terminal, the width is large enough that nothing wraps.
    text_width = max(30, (terminal_width() or 10_000) - len(head))
    wrap = partial(textwrap.wrap, width=text_width, break_on_hyphens=False)
    lines = [f"{head}ALERT"] if listed else []
    for key, group in groups.items():
        severity, _, text = key
        paragraphs = _paragraphs(group, text, is_long=is_long)
        first_line, *further_lines = [line for paragraph in paragraphs for line in wrap(paragraph)]
        label = paint(f"{cell_text(severity):<8}", severity)
        age = group[0]["age_seconds"]
        lines.append(f"{label}  {places[key]:<{width}}  {short_duration(age):>4}  {first_line}")
        lines += [" " * len(head) + line for line in further_lines]

    if advice := shared_ignore_advice(listed):
        lines.append("")
    for prompt, setting in advice:
        lines += wrap(prompt, width=len(head) + text_width)
        if setting:
            lines.append(f"  {setting}")  # not wrapped, for copying

    if is_long:
        # A long list has its totals first, and counts alerts. A short one counts its rows.
        lines = [_totals(alert["severity"] for alert in listed), "", *lines]
    elif listed:
        lines += ["", _totals(severity for severity, _, _ in groups)]
    else:
        lines.append("No active alerts.")
    if incomplete:
        lines.append(f"{_names(incomplete)} may have more conditions; run `esnode status` there.")
    return "\n".join(lines)


def _place_cell(group: Sequence[Alert]) -> str:
    """Name the places of a group, or only count them if their names are too wide."""
    names = _names([alert_place(alert) for alert in group])
    if len(group) > 1 and len(names) > _PLACE_WIDTH:
        return f"{len(group):,} places"
    return names


def _paragraphs(group: Sequence[Alert], shared_text: str, *, is_long: bool) -> list[str]:
    """Return a group's text, the places that its cell has no room for, and the next step."""
    first, *others = group
    paragraphs = [shared_text if others else alert_text(first)]
    names = _names([alert_place(alert) for alert in group])
    # The cell shows a count if the names do not fit into it.
    are_places_counted = names != _place_cell(group)
    if are_places_counted:
        paragraphs.append(f"On {names}")

    # The next step names the first alert's place. Make it generic, or list the other places.
    advice = first["next_step"]
    if are_places_counted or (is_long and others):
        advice = advice and generic(advice, _name(first))
    elif remaining := [alert_place(alert) for alert in others if alert["next_step"] != advice]:
        advice = f"{advice} Repeat for {_names(remaining)}."
    if advice:
        paragraphs.append(f"Next: {cell_text(advice)}")
    return paragraphs


def _totals(severities: Iterable[str]) -> str:
    counts = Counter(severities)
    return ", ".join(f"{counts[name]} {name}" for name in _SEVERITIES if counts[name])


def _name(alert: Alert) -> str:
    return alert["node"] or alert["rack"] or ""


def _names(names: Sequence[str]) -> str:
    unique = sorted(set(map(cell_text, names)))
    if len(unique) <= _NAMES_MAX:
        return ",".join(unique)
    return range_list(unique, RUNS_MAX)

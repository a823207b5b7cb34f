"""The text and the HTML page of `esnode power capacity`."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from esnode.cli.power.text import sentence_list, whole_watts
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import UNKNOWN, labelled, table

if TYPE_CHECKING:
    from esnode.display.html_page import Page

_GAIN_POINTS_MIN = 1
"""A smaller difference is within the model's error."""
_PLAUSIBLE_WATTS_MIN = 500
_AMPLE_SPEED_RATIO = 0.985
_BASIS = (
    "Speeds are relative to no caps, and are means over the demand named below.",
    "Added nodes are assumed to have the same hardware and load as the existing ones.",
)
_ASSUMPTIONS_HEAD = ("ASSUMED", "CHANGE WITH", "")
_METHODS = {
    "static": ("STATIC", "static caps", "Speed with equal, fixed limits that total the budget"),
    "strict": ("ESNODE", "esnode", "Speed with traded limits that total the budget"),
    "tuned_static": (
        "TUNED",
        "tuned static caps",
        "Speed with equal, fixed limits at which a fully busy rack meters the budget",
    ),
    "peak": (
        "PEAK",
        "esnode with the peak",
        "Speed with traded limits that total the peak; needs a meter on every node",
    ),
}
"""The column, the name and the legend of each method."""


def render_capacity(document: Mapping[str, Any]) -> str:
    """Render the capacity document."""
    head, cells = _table(document)
    sections = [
        f"CAPACITY of {_subject(document)}",
        table(head, cells, right=range(len(head) - 1)),
        "\n".join(_conclusion(document)),
        labelled(_legend(document)),
        "\n".join(_BASIS),
        "\n".join(_demand_lines(document)),
    ]
    if assumptions := _assumptions(document):
        sections.append(table(_ASSUMPTIONS_HEAD, assumptions))
    return "\n\n".join(sections)


def capacity_page(document: Mapping[str, Any]) -> "Page":
    """Return the capacity document as an HTML page."""
    from esnode.display import html_page as html

    page = html.Page(f"Predicted capacity of {_subject(document)}", _conclusion(document))
    draws = [(parse_since(one["at"]), one["watts"]) for one in document["uncapped_draw"]]
    limits = {"Budget": (html.RED, "budget_watts"), "Peak": (html.PALE_GREY, "peak_watts")}
    power: dict[str, tuple[str, html.Points]] = {"Draw without caps": (html.BLUE, draws)}
    for name, (colour, key) in limits.items():
        if document[key]:
            power[name] = colour, [(at, document[key]) for at, _ in draws[:1] + draws[-1:]]
    page.add("Demand against the budget", html.power_chart(power))
    rows = [row for row in document["rows"] if row["speed_ratio"] is not None]
    colours = (html.PALE_GREY, html.PALE_BLUE, html.GREY, html.BLUE)[-len(_methods(document)) :]
    work = {
        _METHODS[name][1]: (
            colour,
            [(row["nodes"], row["nodes"] * row[f"{name}_speed_ratio"]) for row in rows],
        )
        for name, colour in zip(_methods(document), colours, strict=True)
    }
    nodes = [row["nodes"] for row in rows]
    chart = html.line_chart(
        work, x_title="Nodes", y_title="Work, in uncapped nodes", x_labels=nodes
    )
    head, cells = _table(document)
    page.add("Work against the number of nodes", chart if len(rows) > 1 else "")
    page.add(
        "Speed",
        html.table(head, cells, right=range(len(head) - 1)),
        html.paragraphs(f"{column}: {text}." for column, text in _legend(document)),
    )
    assumptions = _assumptions(document)
    page.add(
        "Assumptions",
        html.table(_ASSUMPTIONS_HEAD, assumptions) if assumptions else "",
        html.paragraphs([*_BASIS, *_demand_lines(document)]),
    )
    return page


def _subject(document: Mapping[str, Any]) -> str:
    name = f"rack {document['rack']}" if document["rack"] else "the recorded nodes"
    name = document["rack"] if ":" in name else name
    peak = f", peak {document['peak_watts']:,} W" if document["peak_watts"] else ""
    return f"{name} at {document['budget_watts']:,} W{peak}"


def _methods(document: Mapping[str, Any]) -> list[str]:
    return list(_METHODS)[: 4 if document["is_peak_usable"] else 2]


def _table(document: Mapping[str, Any]) -> tuple[list[str], list[list[str]]]:
    rows = document["rows"]
    best = max(rows, key=lambda row: row["total_work_nodes"] or 0)
    has_choice = sum(not row["missing_watts"] for row in rows) > 1
    methods = _methods(document)
    cells = [
        [
            str(row["nodes"]),
            f"+{row['added_nodes']}" if row["added_nodes"] else "none",
            *(_percent(row.get(f"{name}_speed_ratio")) for name in methods),
            whole_watts(row["gpu_watts"]),
            UNKNOWN if row["total_work_nodes"] is None else f"{row['total_work_nodes']:.2f}",
            _percent(row["full_load_speed_ratio"]),
            f"floors do not fit: {row['missing_watts']:,} W missing"
            if row["missing_watts"]
            else "not enforced now"
            if document["enforcement_problem"] and not row["added_nodes"]
            else "most work" * (row is best and has_choice),
        ]
        for row in rows
    ]
    speeds = (_METHODS[name][0] for name in methods)
    return ["NODES", "ADDED", *speeds, "GPU WATTS", "TOTAL WORK", "IF ALL BUSY", ""], cells


def _legend(document: Mapping[str, Any]) -> list[tuple[str, str]]:
    legend = [(_METHODS[name][0], _METHODS[name][2]) for name in _methods(document)]
    total = f"Nodes x {legend[-1][0]}, which the last three columns describe"
    return [*legend, ("TOTAL WORK", total)]


def _assumptions(document: Mapping[str, Any]) -> list[list[str]]:
    return [[one["subject"], one["option"], one["text"]] for one in document.get("assumptions", ())]


def _conclusion(document: Mapping[str, Any]) -> Iterator[str]:
    row, fits, methods = document["rows"][0], document.get("nodes_that_fit"), _methods(document)
    if not fits:
        return
    nodes = f"With {row['nodes']} node{'s' * (row['nodes'] != 1)}"
    if row["missing_watts"]:
        yield f"{nodes}, the budget is {row['missing_watts']:,} W too low even for the floors."
        if (watts := document["budget_watts"]) < _PLAUSIBLE_WATTS_MIN:
            yield f"The budget is in watts; did you mean {watts}kW?"
    for ours, theirs in zip(methods[1::2], methods[::2], strict=True):
        speed, static = row[f"{ours}_speed_ratio"], row[f"{theirs}_speed_ratio"]
        if speed is None:
            continue
        subject, other = _METHODS[ours][1], _METHODS[theirs][1]
        if (points := round(100 * speed) - round(100 * static)) > _GAIN_POINTS_MIN:
            verdict = f"is {points} points faster than {other}"
        elif static > _AMPLE_SPEED_RATIO:
            verdict = f"gains nothing over {other}: the budget covers the demand"
        elif points < -_GAIN_POINTS_MIN:
            verdict = f"is {-points} points slower than {other}: demand changes too quickly"
        else:
            verdict = f"gains nothing over {other}: the GPUs need power at the same times"
        yield f"{nodes}, {subject} {verdict}."
    counts = ", ".join(f"{fits[name]} with {_METHODS[name][1]}" for name in methods)
    yield f"Nodes that fit at {_percent(document['fit_speed_ratio'])} speed: {counts}."
    if document["peak_watts"] is None:
        yield "If the circuit tolerates short peaks above the budget, compare with --peak WATTS."


def _demand_lines(document: Mapping[str, Any]) -> list[str]:
    nodes, lines = document["demand"], []
    if recorded := [period for period in nodes if period["source"] == "history"]:
        start, end = (
            min(period["from"] for period in recorded),
            max(period["to"] for period in recorded),
        )
        lines.append(f"Recorded demand of {len(recorded)}/{len(nodes)} nodes, {start} to {end}.")
    if origin := document.get("origin"):
        lines.append(f"Source: {origin}.")
    lines += (f"! {warning}" for warning in document.get("warnings", ()))
    groups: dict[tuple[str, str], list[str]] = {}
    for period in nodes:
        if period["source"] != "history":
            groups.setdefault((period["source"], period["reason"]), []).append(period["node"])
    for (source, reason), names in groups.items():
        basis = "Present demand of" if source == "present" else "! Average demand assumed for"
        lines.append(f"{basis} {sentence_list(names)}: {reason}.")
    if serving := [node for node in nodes if node.get("serving_gpus")]:
        count = sum(node["serving_gpus"] for node in serving)
        where = sentence_list([node["node"] for node in serving])
        lines.append(
            f"Includes the present serving reserve of {count} GPU{'s' * (count != 1)} on {where}."
        )
    if problem := document["enforcement_problem"]:
        lines.append(f"! Rack {document['rack']}: {problem}.")
        lines.append(
            "  The table assumes enforced caps; `esnode power status` shows the real draw."
        )
    if document["is_full_load_assumed"]:
        lines.append("! The GPUs were idle, so full load is assumed instead.")
    if document["is_peak_usable"] is False:
        lines.append("! The peak is ignored, because not every node has a power meter.")
    capped = [
        f"{period['node']} ({_percent(max(0.01, period['estimated_ratio']))} of samples)"
        for period in nodes
        if period["estimated_ratio"]
    ]
    if capped:
        lines.append(f"! Demand is estimated where the draw was capped: {sentence_list(capped)}.")
    return lines


def _percent(ratio: float | None) -> str:
    return UNKNOWN if ratio is None else f"{100 * ratio:.0f} %"

"""The document and the text of `esnode power capacity`."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, get_args

from cluster.base.ids import NodeId
from cluster.rack.ledger.commands import SLOTS_MAX
from cluster.rack.ledger.layout import Layout
from esnode.cli.power.demand_reader import NodeReading
from esnode.cli.power.text import sentence_list, whole_watts
from esnode.cli.shared.text import UNKNOWN, labelled, table
from esnode.power.capacity.comparison import FULL_SPEED_RATIO, Comparison, Method
from esnode.power.capacity.rack import (
    at_full_load,
    is_metered,
    node_slots,
    predict_rack,
    with_room_for,
)
from esnode.power.capacity.sampling import spread
from esnode.runtime.times import utc_text

_ROWS_MAX = 17
_GAIN_POINTS_MIN = 1
"""A smaller difference is within the model's error."""
_AMPLE_SPEED_RATIO = 0.985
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


def describe_capacity(
    rack: str,
    layout: Layout,
    budget_watts: int,
    peak_watts: int | None,
    readings: Mapping[NodeId, NodeReading],
    added: int | None,
    enforcement_problem: str | None = None,
    *,
    on_progress: Callable[[str], None] = lambda line: None,
) -> dict[str, Any]:
    """Predict each number of nodes, up to `added` more or the first that does not fit."""
    demands = {node_id: count.demand for node_id, count in readings.items() if count.demand}
    is_idle = predict_rack(layout, budget_watts, demands).speed_ratio is None
    if is_idle:
        demands = dict(at_full_load(demands))
    fitting = [
        count
        for count in range(SLOTS_MAX)
        if len((grown := with_room_for(layout, count)).slots) <= SLOTS_MAX
        and grown.lowest_budget_watts <= budget_watts
    ]
    counts = range((len(fitting) if added is None else added) + 1)
    nodes = [
        readings.get(slot.node_id) or NodeReading(name=slot.name, reason="not in the cluster")
        for slot in node_slots(layout)
        if slot.node_id is not None
    ]
    expected = Comparison(
        layout, budget_watts, peak_watts, demands, lambda n: on_progress(f"predicting {n} nodes")
    )
    busy = Comparison(layout, budget_watts, peak_watts, at_full_load(demands))
    return {
        "schema": "esnode.power_capacity/1",
        "rack": rack,
        "budget_watts": budget_watts,
        "peak_watts": peak_watts,
        "is_peak_usable": None if peak_watts is None else is_metered(demands),
        "added_nodes_max": max(fitting, default=None),
        "is_full_load_assumed": is_idle,
        "enforcement_problem": enforcement_problem,
        "demand": [_describe_node(count) for count in nodes],
        "rows": [
            _row(layout, budget_watts, expected, busy, count) for count in spread(counts, _ROWS_MAX)
        ],
        "fit_speed_ratio": FULL_SPEED_RATIO,
        "nodes_that_fit": {name: expected.nodes_at_full_speed(name) for name in get_args(Method)},
    }


def _describe_node(reading: NodeReading) -> dict[str, Any]:
    start, end = (
        (utc_text(at / 1000) for at in reading.period_ms) if reading.period_ms else (None,) * 2
    )
    return {
        "node": reading.name,
        "source": reading.source,
        "reason": reading.reason or None,
        "from": start,
        "to": end,
        "estimated_ratio": _rounded(reading.capped_ratio),
    }


def _row(
    layout: Layout, budget_watts: int, expected: Comparison, busy: Comparison, added: int
) -> dict[str, Any]:
    nodes = len(node_slots(layout)) + added
    method: Method = "peak" if expected.has_peak else "strict"
    prediction = expected.predict(method, added)
    speed, watts = prediction.speed_ratio, prediction.gpu_watts
    return {
        "nodes": nodes,
        "added_nodes": added,
        "missing_watts": max(0, with_room_for(layout, added).lowest_budget_watts - budget_watts),
        "gpu_watts": None if watts is None else round(watts),
        "speed_ratio": _rounded(speed),
        "total_work_nodes": _rounded(None if speed is None else speed * nodes),
        "full_load_speed_ratio": _rounded(busy.predict(method, added).speed_ratio),
        **{
            f"{name}_speed_ratio": _rounded(expected.predict(name, added).speed_ratio)
            for name in get_args(Method)
        },
    }


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 4)


def render_capacity(document: Mapping[str, Any]) -> str:
    """Render the capacity document."""
    rows = document["rows"]
    best = max(rows, key=lambda row: row["total_work_nodes"] or 0)
    has_choice = sum(not row["missing_watts"] for row in rows) > 1
    methods = list(_METHODS)[: 4 if document["is_peak_usable"] else 2]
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
    peak = f", peak {document['peak_watts']:,} W" if document["peak_watts"] else ""
    speeds = (_METHODS[name][0] for name in methods)
    head = ["NODES", "ADDED", *speeds, "GPU WATTS", "TOTAL WORK", "IF ALL BUSY", ""]
    subject = f"rack {document['rack']}" if document["rack"] else "the recorded nodes"
    legend = [(_METHODS[name][0], _METHODS[name][2]) for name in methods]
    legend.append(("TOTAL WORK", f"Nodes x {legend[-1][0]}, which the last three columns describe"))
    sections = [
        f"CAPACITY of {subject} at {document['budget_watts']:,} W{peak}",
        table(head, cells, right=range(len(head) - 1)),
        "\n".join(_conclusion(document, methods)),
        labelled(legend),
        "Speeds are relative to no caps, and are means over the demand named below.\n"
        "Added nodes are assumed to have the same hardware and load as the existing ones.",
        "\n".join(_demand_lines(document)),
    ]
    if assumptions := document.get("assumptions"):
        lines = [[one["subject"], one["option"], one["text"]] for one in assumptions]
        sections.append(table(["ASSUMED", "CHANGE WITH", ""], lines))
    return "\n\n".join(sections)


def _conclusion(document: Mapping[str, Any], methods: Sequence[str]) -> Iterator[str]:
    row, fits = document["rows"][0], document.get("nodes_that_fit")
    if not fits:
        return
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
            verdict = f"gains nothing over {other}: too little power is ever idle"
        yield f"With {row['nodes']} node(s), {subject} {verdict}."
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

"""The document and the text of `esnode power capacity`."""

from collections.abc import Mapping
from typing import Any

from cluster.base.ids import NodeId
from cluster.rack.ledger.commands import SLOTS_MAX
from cluster.rack.ledger.layout import Layout
from esnode.cli.power.demand_reader import NodeReading
from esnode.cli.power.text import sentence_list, whole_watts
from esnode.cli.shared.text import UNKNOWN, table
from esnode.power.capacity.rack import (
    Demands,
    at_full_load,
    is_metered,
    node_slots,
    predict_rack,
    with_room_for,
)
from esnode.power.capacity.sampling import spread
from esnode.runtime.times import utc_text

_ROWS_MAX = 17


def describe_capacity(
    rack: str,
    layout: Layout,
    budget_watts: int,
    peak_watts: int | None,
    readings: Mapping[NodeId, NodeReading],
    added: int | None,
    enforcement_problem: str | None = None,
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
            _row(layout, budget_watts, peak_watts, demands, count)
            for count in spread(counts, _ROWS_MAX)
        ],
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
    layout: Layout, budget_watts: int, peak_watts: int | None, demands: Demands, added: int
) -> dict[str, Any]:
    nodes = len(node_slots(layout)) + added
    missing = max(0, with_room_for(layout, added).lowest_budget_watts - budget_watts)
    speed = watts = full_speed = None
    if not missing:
        expected, full = (
            predict_rack(layout, budget_watts, load, added, peak_watts)
            for load in (demands, at_full_load(demands))
        )
        speed, watts = expected.speed_ratio, expected.gpu_watts
        full_speed = full.speed_ratio
    return {
        "nodes": nodes,
        "added_nodes": added,
        "missing_watts": missing,
        "gpu_watts": None if watts is None else round(watts),
        "speed_ratio": _rounded(speed),
        "total_work_nodes": _rounded(None if speed is None else speed * nodes),
        "full_load_speed_ratio": _rounded(full_speed),
    }


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 4)


def render_capacity(document: Mapping[str, Any]) -> str:
    """Render the capacity document."""
    rows = document["rows"]
    best = max(rows, key=lambda row: row["total_work_nodes"] or 0)
    has_choice = sum(not row["missing_watts"] for row in rows) > 1
    cells = [
        [
            str(row["nodes"]),
            f"+{row['added_nodes']}" if row["added_nodes"] else "none",
            whole_watts(row["gpu_watts"]),
            _percent(row["speed_ratio"]),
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
    head = ["NODES", "ADDED", "GPU WATTS", "SPEED", "TOTAL WORK", "SPEED IF ALL BUSY", ""]
    return "\n\n".join(
        [
            f"CAPACITY of rack {document['rack']} at {document['budget_watts']:,} W{peak}",
            table(head, cells, right=range(6)),
            "SPEED is relative to no caps. TOTAL WORK is nodes x speed.\n"
            "Each row is a mean over the demand named below, not a present reading.\n"
            "Added nodes are assumed to have the same hardware and load as the existing ones.",
            "\n".join(_demand_lines(document)),
        ]
    )


def _demand_lines(document: Mapping[str, Any]) -> list[str]:
    nodes, lines = document["demand"], []
    if recorded := [period for period in nodes if period["source"] == "history"]:
        start, end = (
            min(period["from"] for period in recorded),
            max(period["to"] for period in recorded),
        )
        lines.append(f"Recorded demand of {len(recorded)}/{len(nodes)} nodes, {start} to {end}.")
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

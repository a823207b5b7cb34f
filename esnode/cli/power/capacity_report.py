"""The document of `esnode power capacity`."""

from collections.abc import Callable, Mapping
from typing import Any, get_args

from cluster.base.ids import NodeId
from cluster.rack.ledger.commands import SLOTS_MAX
from cluster.rack.ledger.layout import Layout
from esnode.cli.power.demand_reader import NodeReading
from esnode.power.capacity.comparison import FULL_SPEED_RATIO, Comparison, Method
from esnode.power.capacity.rack import (
    at_full_load,
    is_metered,
    node_slots,
    predict_rack,
    thinned,
    uncapped_watts,
    with_room_for,
)
from esnode.power.capacity.sampling import spread
from esnode.runtime.times import utc_text

_ROWS_MAX = 17
_DRAWS_MAX = 400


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
    instants_ms = max((reading.instants_ms for reading in readings.values()), key=len)
    draws = list(zip(instants_ms, uncapped_watts(layout, demands), strict=False))
    demands = dict(thinned(demands))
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
        "uncapped_draw": [
            {"at": utc_text(at / 1000), "watts": round(watts)}
            for at, watts in spread(draws, _DRAWS_MAX)
        ],
    }


def _describe_node(reading: NodeReading) -> dict[str, Any]:
    start, end = (
        (utc_text(at / 1000) for at in reading.period_ms) if reading.period_ms else (None,) * 2
    )
    gpus = reading.demand.gpus if reading.demand else ()
    return {
        "node": reading.name,
        "source": reading.source,
        "reason": reading.reason or None,
        "from": start,
        "to": end,
        "estimated_ratio": _rounded(reading.capped_ratio),
        "serving_gpus": sum(gpu.reserve_watts > 0 for gpu in gpus),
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

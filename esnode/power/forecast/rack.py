"""Applies the model to a rack's slots, including nodes that are unreadable or not installed yet.

Such nodes are assumed to be like the average known node.

The model (`esnode.power.forecast.model`) predicts how fast recorded GPU demand would run under a
power budget. A budget's `Layout` has one *slot* for each load, with a *floor* that is always
reserved for it. `Demands` has the recorded demand of the nodes that could be read.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import ceil, inf
from statistics import fmean

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.power.forecast.demand import typical_meter
from esnode.power.forecast.model import (
    DemandStep,
    NodeDemand,
    Prediction,
    predict,
    predict_caps,
    work_watts,
)
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.power.forecast.thinned_steps import thinned_steps

Demands = Mapping[NodeId, NodeDemand]

_GPU_STEPS_MAX = 64_000
_GROUPS_MIN = 4
_STEPS_MIN = 96
"""Two of each sampled window."""


def node_slots(layout: Layout) -> list[Slot]:
    """Return the slots that hold a capped node."""
    return [slot for slot in layout.slots if slot.node_id is not None and not slot.is_static]


def empty_slot_count(layout: Layout) -> int:
    """Count the slots whose floor is reserved for a future node."""
    return sum(slot.node_id is None and not slot.is_static for slot in layout.slots)


def with_room_for(layout: Layout, added: int) -> Layout:
    """Add slots with the mean floor until `added` more nodes have one."""
    floor = round(fmean(slot.floor_watts for slot in node_slots(layout)))
    count = added - empty_slot_count(layout)
    new = (Slot(name=f"+{number}", floor_watts=floor, node_id=None) for number in range(count))
    return replace(layout, slots=(*layout.slots, *new))


def at_full_load(demands: Demands) -> Demands:
    """Return the same nodes with every GPU demanding its maximum."""
    return {
        node_id: replace(
            node,
            gpus=tuple(
                replace(gpu, steps=(DemandStep(gpu.highest_watts, gpu.highest_watts),))
                for gpu in node.gpus
            ),
        )
        for node_id, node in demands.items()
    }


def without_reserves(layout: Layout, demands: Demands, added: int = 0) -> tuple[Layout, Demands]:
    """Return the rack in which each node counts what its meter shows, in place of its reserve.

    Unknown and added nodes free as much of their floors as the average known node.
    """
    nodes = {node_id: _as_metered(node) for node_id, node in demands.items()}
    floors = {
        slot.name: round(nodes[slot.node_id].floor_watts)
        for slot in node_slots(layout)
        if slot.node_id is not None and slot.node_id in nodes
    }
    freed = [slot.floor_watts - floors[slot.name] for slot in layout.slots if slot.name in floors]
    empty = [slot for slot in layout.slots if slot.node_id is None and not slot.is_static]
    for slot in (*node_slots(layout), *empty[: max(0, added)]):
        floors.setdefault(slot.name, max(0, slot.floor_watts - round(fmean(freed or [0]))))
    slots = (
        replace(slot, floor_watts=floors.get(slot.name, slot.floor_watts)) for slot in layout.slots
    )
    return replace(layout, slots=tuple(slots)), nodes


def _as_metered(node: NodeDemand) -> NodeDemand:
    """Narrow a node's caps to its meter's line. Beyond the readings, that line can be too high."""
    base_watts, slope = node.feedback_line
    lowest_watts = base_watts + slope * sum(gpu.lowest_watts for gpu in node.gpus)
    highest_watts = base_watts + slope * sum(gpu.highest_watts for gpu in node.gpus)
    lowest_watts = min(lowest_watts, node.lowest_watts)
    highest_watts = min(highest_watts, node.highest_watts)
    return replace(
        node, floor_watts=lowest_watts, lowest_watts=lowest_watts, highest_watts=highest_watts
    )


def thinned(demands: Demands, gpu_steps_max: int = _GPU_STEPS_MAX) -> Demands:
    """Return evenly spaced steps of a large rack's demand, to bound the time of a prediction."""
    gpu_count = sum(len(node.gpus) for node in demands.values())
    count = max(_STEPS_MIN, gpu_steps_max // max(1, gpu_count))
    return {
        node_id: replace(
            node,
            gpus=tuple(replace(gpu, steps=thinned_steps(gpu.steps, count)) for gpu in node.gpus),
        )
        for node_id, node in demands.items()
    }


def is_metered(demands: Demands) -> bool:
    """Whether a meter covers every node, so that a peak also frees the unused reserves."""
    return all(node.meter for node in demands.values())


def uncapped_watts(layout: Layout, demands: Demands) -> list[float]:
    """Return what the rack would draw without caps, at each step of the demand."""
    draws = []
    for node in demands.values():
        meter = node.meter or typical_meter(len(node.gpus))
        steps = zip(*(gpu.steps for gpu in node.gpus), strict=True)
        gpu_watts = (sum(step.watts for step in instant) for instant in steps)
        draws.append([meter.base_watts + meter.slope * watts for watts in gpu_watts])
    static = sum(slot.floor_watts for slot in layout.slots if slot.is_static)
    scale = len(node_slots(layout)) / len(demands)
    return [static + scale * sum(step) for step in zip(*filter(None, draws), strict=True)]


def predict_rack(
    layout: Layout,
    budget_watts: int,
    demands: Demands,
    added: int = 0,
    peak_watts: int | None = None,
    *,
    is_static: bool = False,
    knows_demand: bool = False,
    cache: PredictionCache | None = None,
) -> Prediction:
    """Predict the speed of a rack with `added` more nodes, or fewer if that is negative.

    `is_static` predicts fixed, equal caps instead; with a peak, those at which a fully busy rack
    meters its budget. With `knows_demand` as well, only each minute of this demand keeps it.
    """
    known = list(nodes_with_demand(layout, demands).values())
    model = partial(
        cache.predict if cache else predict, is_static=is_static, knows_demand=knows_demand
    )
    bounds = shared_and_metered_watts(layout, budget_watts, peak_watts, added)
    return _predict_scaled(model, known, len(node_slots(layout)) + added, *bounds)


def shared_and_metered_watts(
    layout: Layout, budget_watts: int, peak_watts: int | None, added: int = 0
) -> tuple[float, float]:
    """Return what the caps may total above the floors, and what the meters may total."""
    if peak_watts is None:
        return max(0, spare_watts(layout, budget_watts, added)), inf
    slots = node_slots(layout)
    grown = with_room_for(layout, added)
    empty = [slot for slot in grown.slots if slot.node_id is None and not slot.is_static]
    floors = sum(slot.floor_watts for slot in (*slots, *empty[: max(0, added)]))
    metered_watts = max(0, grown.spare_watts(budget_watts) + floors)
    shared_watts = max(0, spare_watts(layout, peak_watts, added))
    return shared_watts, metered_watts


def _predict_scaled(
    model: Callable[[Sequence[NodeDemand], float, float], Prediction],
    known_nodes: Sequence[NodeDemand],
    count: int,
    shared_watts: float,
    metered_watts: float,
) -> Prediction:
    """Predict `count` nodes. Fewer nodes have fewer peers to trade with, so groups are averaged."""
    known_ratio = len(known_nodes) / count
    if known_ratio != 1:
        known_nodes = [_with_scaled_parts(node, known_ratio) for node in known_nodes]

    # With at most `count` known nodes, predict those at their proportional part of the budget.
    if known_ratio <= 1:
        return model(known_nodes, known_ratio * shared_watts, known_ratio * metered_watts)

    # With more, predict groups of `count` nodes, and weight each group by its work.
    groups = min(len(known_nodes), max(_GROUPS_MIN, ceil(known_ratio)))
    group_results = []
    weights = []
    for number in range(groups):
        start = number * len(known_nodes) // groups
        nodes = [*known_nodes, *known_nodes][start : start + count]  # wraps around
        group = model(nodes, shared_watts, metered_watts)
        if group.speed_ratio is not None and group.gpu_watts is not None:
            group_results.append((group.speed_ratio, group.gpu_watts, *group.curve_speed_ratios))
            gpus = (gpu for node in nodes for gpu in node.gpus)
            weights.append(sum(work_watts(gpu, step) for gpu in gpus for step in gpu.steps))
    if not group_results:
        return Prediction(speed_ratio=None, gpu_watts=None)
    speed, watts, *curves = (fmean(column, weights) for column in zip(*group_results, strict=True))
    return Prediction(speed_ratio=speed, gpu_watts=watts, curve_speed_ratios=tuple(curves))


def _with_scaled_parts(node: NodeDemand, ratio: float) -> NodeDemand:
    """Scale a node's parts of the other budgets, which stay as they are when nodes are added."""
    parts = tuple(
        part._replace(caps_watts=ratio * part.caps_watts, mean_watts=ratio * part.mean_watts)
        for part in node.budget_parts
    )
    return replace(node, budget_parts=parts) if parts else node


def predict_rack_caps(
    layout: Layout, budget_watts: int, demands: Demands, peak_watts: int | None = None
) -> dict[str, int]:
    """Return the cap of each known node, by slot."""
    known = nodes_with_demand(layout, demands)
    bound_watts = peak_watts or budget_watts
    known_ratio = len(known) / len(node_slots(layout))
    floors = sum(node.floor_watts for node in known.values())
    caps = predict_caps(
        list(known.values()),
        known_ratio * max(0, layout.spare_watts(bound_watts)),
        has_peak=bound_watts != budget_watts,
        metered_watts=floors + known_ratio * layout.spare_watts(budget_watts),
    )
    return {name: int(cap) for name, cap in zip(known, caps, strict=True)}


def nodes_with_demand(layout: Layout, demands: Demands) -> dict[str, NodeDemand]:
    """Return the nodes with a known demand, by slot, each with its slot's floor."""
    return {
        slot.name: replace(demands[slot.node_id], floor_watts=slot.floor_watts)
        for slot in node_slots(layout)
        if slot.node_id is not None and slot.node_id in demands
    }


def spare_watts(layout: Layout, budget_watts: int, added: int) -> int:
    """Return what the floors leave of a budget with `added` more or fewer nodes, even below 0."""
    freed = max(0, -added) * fmean(slot.floor_watts for slot in node_slots(layout))
    return with_room_for(layout, added).spare_watts(budget_watts) + round(freed)

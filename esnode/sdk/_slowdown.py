"""Predicts the speed under a planned budget, for previews and for the library."""

from collections.abc import Sequence
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.rack.ledger.layout import Layout
from esnode.client import AgentEndpoint
from esnode.power.admin.inventory import InventoryNode
from esnode.power.capacity.model import Prediction
from esnode.power.capacity.rack import (
    Demands,
    at_full_load,
    empty_slot_count,
    node_slots,
    predict_rack,
)
from esnode.sdk._demand import NodeReading, read_demand


class Setting(NamedTuple):
    """A layout under a budget."""

    layout: Layout
    budget_watts: int
    peak_watts: int | None = None


def read_slots(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], layout: Layout
) -> dict[NodeId, NodeReading]:
    """Read the present demand of the nodes that have slots."""
    slot_node_ids = {slot.node_id for slot in node_slots(layout)}
    return read_demand(socket, socket, (node for node in machines if node.node_id in slot_node_ids))


def known_demands(readings: dict[NodeId, NodeReading]) -> Demands:
    """Return the demand of the readable nodes."""
    return {node_id: reading.demand for node_id, reading in readings.items() if reading.demand}


def predict_setting(setting: Setting, demands: Demands, is_full: bool) -> Prediction:
    """Predict the present load, or all slots filled and busy."""
    layout, budget_watts, peak_watts = setting
    if is_full:
        demands = at_full_load(demands)
    added = empty_slot_count(layout) if is_full else 0
    return predict_rack(layout, budget_watts, demands, added, peak_watts)


def slowdown_ratio(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], setting: Setting, is_full: bool
) -> float | None:
    """Return the part of the speed that is lost; None if all GPUs are idle or unreadable."""
    demands = known_demands(read_slots(socket, machines, setting.layout))
    if not any(node.gpus for node in demands.values()):
        return None
    speed = predict_setting(setting, demands, is_full).speed_ratio
    return None if speed is None else 1 - speed

"""Predicts work under overlapping budgets, of which a node obeys the lowest.

A node can be under the budgets of its rack, row and feed at once. The *pool* of a budget is what
remains above its margin and the fixed *floors* of its nodes. `JointPrediction` replays the recorded
demand of all GPUs against all pools together.
"""

from collections.abc import Iterable, Mapping
from math import inf

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from esnode.power.forecast.domain_part import Setting, in_node_watts
from esnode.power.forecast.model import BudgetPart, NodeDemand, limits_at_each_step, score
from esnode.power.forecast.rack import Demands, node_slots


def budget_parts(settings: Mapping[str, Setting]) -> dict[NodeId, tuple[BudgetPart, ...]]:
    """Return each node's equal part of every budget that covers it.

    The parts of the nodes that can be read add up to their pool, so that any other node is assumed
    to use its equal part.
    """
    parts: dict[NodeId, tuple[BudgetPart, ...]] = {}
    for domain, setting in settings.items():
        layout, budget_watts, peak_watts, _ = in_node_watts(setting)
        slots = node_slots(layout)
        shared_watts = max(0, layout.spare_watts(peak_watts or budget_watts))
        mean_watts = layout.spare_watts(budget_watts) if peak_watts else inf
        for slot in slots:
            assert slot.node_id is not None
            part = BudgetPart(
                domain,
                slot.floor_watts + shared_watts / len(slots),
                slot.floor_watts + mean_watts / len(slots),
                setting.may_burst,
            )
            parts[slot.node_id] = (*parts.get(slot.node_id, ()), part)
    return parts


class JointPrediction:
    """The present demand under all of a site's budgets together."""

    def __init__(self, demands: Demands, settings: Mapping[str, Setting]) -> None:
        parts = budget_parts(settings)
        floors = {
            slot.node_id: slot.floor_watts
            for setting in settings.values()
            for slot in node_slots(in_node_watts(setting).layout)
        }
        self._nodes: dict[NodeId, NodeDemand] = {
            node_id: replace(
                node,
                floor_watts=floors.get(node_id, node.lowest_watts),
                budget_parts=parts.get(node_id, ()),
            )
            for node_id, node in demands.items()
        }
        self._columns: dict[NodeId, range] = {}
        """The positions of each node's GPUs in a step's list of limits."""
        first = 0
        for node_id, node in self._nodes.items():
            self._columns[node_id] = range(first, first + len(node.gpus))
            first += len(node.gpus)
        self._limits = list(limits_at_each_step(list(self._nodes.values()), inf, inf))

    def last_limits(self, node_id: NodeId) -> list[float]:
        """Return the limits of a node's GPUs at the end of the demand."""
        return [self._limits[-1].settled[column] for column in self._columns[node_id]]

    def slowdown_ratio(self, node_ids: Iterable[NodeId | None]) -> float | None:
        """Return the part of their speed that some nodes lose; None if they have no work."""
        speed_ratio = self.speed_ratio(node_ids)
        return None if speed_ratio is None else max(0.0, 1 - speed_ratio)

    def speed_ratio(self, node_ids: Iterable[NodeId | None]) -> float | None:
        """Return the speed of some nodes' work; None if they have none."""
        known = [node_id for node_id in node_ids if node_id is not None and node_id in self._nodes]
        columns = [column for node_id in known for column in self._columns[node_id]]
        limits = (step.of_columns(columns) for step in self._limits)
        nodes = [self._nodes[node_id] for node_id in known]
        return score(nodes, limits).speed_ratio if columns else None

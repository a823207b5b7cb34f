"""Predicts the present load before and after a site plan, under all budgets together.

A node can be under several budgets at once: those of its phase, its rack and its row. Changing one
of them moves watts between all nodes that are connected through any budget, so those nodes are
predicted together. A `Layout` lists the slots of one budget, and a `Setting` adds its watts.
"""

from functools import cached_property
from typing import TYPE_CHECKING

from cluster.base.ids import NodeId
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.nested import JointPrediction
from esnode.power.forecast.rack import node_slots
from esnode.power.site.changes import Action
from esnode.sdk.forecast.demand import NodeReading, known_demands, power_documents
from esnode.sdk.forecast.scenario import setting_of
from esnode.sdk.power.unmet import blocks_work

if TYPE_CHECKING:
    from esnode.sdk.power.site import SitePlan


class SiteSlowdowns:
    """The budgets that a plan changes, and those that compete with them for the same nodes."""

    def __init__(self, plan: "SitePlan") -> None:
        """Compute each domain's setting before and after the plan."""
        self._before: dict[str, Setting] = {
            domain_id: setting_of(config)
            for domain_id, config in plan.context.domain_configs.items()
            if not config.is_removed
        }
        self._after = dict(self._before)
        changed_node_ids: set[NodeId] = set()
        for change in plan.changes:
            step = change.wiring_step
            if change.action is Action.REMOVE or (step and step.is_removal):
                self._after.pop(change.domain_id, None)
            elif change.layout is not None and change.after is not None:
                self._after[change.domain_id] = Setting(change.layout, *change.after)
                changed_node_ids |= _node_ids(change.layout)
            elif change.layout is not None and (setting := self._after.get(change.domain_id)):
                self._after[change.domain_id] = setting._replace(layout=change.layout)
        fallbacks = _planned_fallbacks(plan)
        for domain_id, setting in self._after.items():
            self._after[domain_id] = setting.with_fallback(fallbacks.get(domain_id))

        layouts = (setting.layout for setting in (*self._before.values(), *self._after.values()))
        self.node_ids = _connected(changed_node_ids, list(map(_node_ids, layouts)))
        """The nodes whose demand the predictions need."""
        self.readings: dict[NodeId, NodeReading] = {}
        """The caller fills this before it asks for a slowdown."""

    def planned(self, domain_id: str) -> Setting | None:
        """Return a domain's setting after the plan; None if it then has no budget."""
        return self._after.get(domain_id)

    def readings_of(self, layout: Layout) -> dict[NodeId, NodeReading]:
        """Return the readings of a layout's nodes, as far as they were read."""
        node_ids = _node_ids(layout) & self.readings.keys()
        return {node_id: self.readings[node_id] for node_id in sorted(node_ids)}

    def of(self, layout: Layout) -> tuple[float | None, float | None]:
        """Return the slowdown of a layout's nodes before and after the plan; None if unknown."""
        node_ids = _node_ids(layout)
        readings = self.readings_of(layout)
        if not readings or blocks_work(layout, power_documents(readings)):
            return None, None
        before, after = self._predictions
        has_budget = not node_ids.isdisjoint(self._budgeted_before)
        return _slowdown(before, node_ids) if has_budget else None, _slowdown(after, node_ids)

    @cached_property
    def _budgeted_before(self) -> set[NodeId]:
        return {
            node_id for setting in self._before.values() for node_id in _node_ids(setting.layout)
        }

    @cached_property
    def _predictions(self) -> tuple[JointPrediction, JointPrediction]:
        demands = known_demands(self.readings)
        return JointPrediction(demands, self._before), JointPrediction(demands, self._after)


def _planned_fallbacks(plan: "SitePlan") -> dict[str, Fallback | None]:
    """Return each domain's fallback after the plan."""
    fallbacks: dict[str, Fallback | None] = {
        domain_id: config.fallback for domain_id, config in plan.context.domain_configs.items()
    }
    for change in plan.changes:
        if change.action is Action.FALLBACK:
            fallbacks[change.domain_id] = change.fallback
    return fallbacks


def _slowdown(prediction: JointPrediction, node_ids: set[NodeId]) -> float | None:
    slowdown = prediction.slowdown_ratio(sorted(node_ids))
    return None if slowdown is None else round(slowdown, 3)


def _node_ids(layout: Layout) -> set[NodeId]:
    return {slot.node_id for slot in node_slots(layout) if slot.node_id is not None}


def _connected(node_ids: set[NodeId], domains: list[set[NodeId]]) -> set[NodeId]:
    """Add every node that shares a domain with these nodes, directly or through others."""
    reached = set(node_ids)
    while adjacent := [nodes for nodes in domains if nodes & reached and not nodes <= reached]:
        reached.update(*adjacent)
    return reached

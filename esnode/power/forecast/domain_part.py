"""Predicts a rack's part of a row or feed: what the demand of the other racks leaves.

The capacity model predicts one rack at a time. If the rack shares a larger budget, the *domain*,
with other racks, it can use less than its own budget. This module divides the domain's watts among
all GPUs by max-min fairness, at each step of the recorded demand, and returns what is left for the
rack as a lower budget.

A *layout* lists a budget's loads, each with a *floor* that is always reserved.
"""

from collections.abc import Sequence
from math import ceil, inf
from statistics import fmean
from typing import NamedTuple

from cluster.base.structs import replace
from cluster.power.feeds import BREAKER_RATIO
from cluster.power.ledger.commands import MILLION
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from cluster.power.ledger.portions import Portion
from cluster.power.units import WATTS_MAX
from esnode.power.forecast.model import NodeDemand, gpu_watts_ratio, limit_at_floor, water_level
from esnode.power.forecast.premises import lifted
from esnode.power.forecast.rack import (
    Demands,
    at_full_load,
    node_slots,
    nodes_with_demand,
    thinned,
)


class Setting(NamedTuple):
    """A layout under a budget."""

    layout: Layout
    budget_watts: int
    peak_watts: int | None = None
    burst_peak_watts: float = inf
    """The highest peak under which the nodes burst together above the budget."""

    @property
    def may_burst(self) -> bool:
        """Whether the nodes burst together while the minute has room."""
        return (self.peak_watts or 0) <= self.burst_peak_watts

    def with_fallback(self, fallback: Fallback | None) -> Setting:
        """Return the setting of a domain that has this fallback, while all its feeds work."""
        return self._replace(burst_peak_watts=burst_peak_for(fallback.watts if fallback else None))


NO_BURSTS = 0.0
"""The `burst_peak_watts` of a limit on the mean, and of a fallback in force."""


def burst_peak_for(fallback_watts: int | None) -> float:
    """Return the highest peak at which a lost feed would not overload the others."""
    return BREAKER_RATIO * fallback_watts if fallback_watts else inf


def in_node_watts(setting: Setting) -> Setting:
    """Convert the setting of a circuit that carries portions of its nodes to their whole watts.

    That is exact if all portions are equal, or if the nodes draw the same.
    """
    layout, budget_watts, peak_watts, _ = setting
    portions = layout.portions
    if not portions.is_partial or not (nodes := node_slots(layout)):
        return setting
    mean = Portion(round(fmean(portions.of(slot.node_id).parts for slot in nodes)))
    slots = tuple(
        replace(
            slot,
            floor_watts=(portions.of(slot.node_id) if slot in nodes else mean).at_node(
                slot.floor_watts
            ),
        )
        for slot in layout.slots
    )
    return Setting(
        Layout(margin_ppm=layout.margin_ppm, slots=slots),
        min(WATTS_MAX, mean.at_node(budget_watts)),
        peak_watts and mean.at_node(peak_watts),
        inf if setting.may_burst else NO_BURSTS,
    )


def rack_part(
    rack: Setting, domain: Setting, others: Sequence[Setting], demands: Demands
) -> Setting:
    """Lower a rack's budget and peak to its part of a domain that it shares with `others`.

    `demands` covers the domain. An unreadable node counts as fully busy.
    """
    busy = [node for node in at_full_load(lifted(demands)).values() if node.gpus]
    if not busy:
        return rack
    sampled = thinned(lifted(demands))
    nodes = {
        slot.node_id: sampled.get(slot.node_id, busy[0])
        for slot in node_slots(domain.layout)
        if slot.node_id is not None
    }
    racks = [rack, *others]
    peak_watts = min(_caps_watts(rack), _part_watts(domain, racks, nodes, is_mean=False))
    budget_watts = min(rack.budget_watts, peak_watts)
    if domain.peak_watts:
        budget_watts = min(budget_watts, _part_watts(domain, racks, nodes, is_mean=True))
    part = rack._replace(
        budget_watts=budget_watts, peak_watts=peak_watts if peak_watts > budget_watts else None
    )
    if part == rack or (rack.may_burst and domain.may_burst):
        return part
    return part._replace(burst_peak_watts=NO_BURSTS)


def _caps_watts(setting: Setting) -> int:
    """Return what the caps may total: the peak, or else the budget."""
    return setting.peak_watts or setting.budget_watts


def _part_watts(
    domain: Setting, racks: Sequence[Setting], demands: Demands, *, is_mean: bool
) -> int:
    """Return the first rack's part of the domain's caps or, with `is_mean`, of its metered draw."""
    domain_pool = _Pool(domain, demands, is_mean=is_mean)
    own = _Pool(racks[0], demands, is_mean=is_mean)
    others = [_Pool(rack, demands, is_mean=is_mean) for rack in racks[1:]]
    others_watts = []
    weights = []
    for step in range(max(len(gpu.steps) for node in demands.values() for gpu in node.gpus)):
        own_needs = own.needs(step)
        other_needs = [need for pool in others for need in pool.needs(step)]
        level = water_level([*own_needs, *other_needs], domain_pool.watts)
        others_watts.append(sum(min(need, level) for need in other_needs))
        weights.append(1 + sum(own_needs))  # the part matters while the rack has work
    spare_watts = max(
        0.0, domain_pool.watts - fmean(others_watts, weights) - own.unused_floor_watts
    )
    layout = racks[0].layout
    # Convert the shared watts back into a budget, with the floors and the margin.
    usable_ppm = MILLION - layout.charged_margin_ppm
    return ceil((layout.charged_watts + spare_watts) * MILLION / usable_ppm)


class _Pool:
    """The inlet watts that the GPUs under one budget share."""

    def __init__(self, setting: Setting, demands: Demands, *, is_mean: bool) -> None:
        self._nodes = list(nodes_with_demand(setting.layout, demands).values())
        self._is_mean = is_mean
        self.unused_floor_watts = sum(
            node.floor_watts - node.feedback_line.base_watts for node in self._nodes if is_mean
        )
        """A mean limit counts real draw, so the GPUs can use this part of their nodes' floors."""
        bound_watts = setting.budget_watts if is_mean else _caps_watts(setting)
        self.watts = max(0.0, setting.layout.spare_watts(bound_watts) + self.unused_floor_watts)

    def needs(self, step: int) -> list[float]:
        """Return what each GPU asks for, within this budget."""
        needs = [need for node in self._nodes for need in self._node_needs(node, step)]
        level = water_level(needs, self.watts)
        return [min(need, level) for need in needs]

    def _node_needs(self, node: NodeDemand, step: int) -> list[float]:
        """Return the inlet watts that each GPU of a node draws, or needs above the floor."""
        demands = [gpu.steps[step % len(gpu.steps)] for gpu in node.gpus]
        if self._is_mean:
            return [node.feedback_line.slope * demand.watts for demand in demands]
        ratio = gpu_watts_ratio([node]) or 1.0
        return [
            max(0.0, max(demand.expected_watts, gpu.reserve_watts) - limit_at_floor(node, gpu))
            / ratio
            for gpu, demand in zip(node.gpus, demands, strict=True)
        ]

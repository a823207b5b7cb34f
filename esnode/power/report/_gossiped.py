"""Predicts a budget's effect on the present load from gossip alone, for a rack in shadow mode.

Gossip lacks the GPUs' ranges, so every GPU is assumed to have the range of this node's.
"""

from collections.abc import Mapping
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.rack.ledger.layout import Layout
from cluster.rack.model import NodeState
from cluster.rack.units import WATTS_MAX
from esnode.power.capacity._outlook import lifted
from esnode.power.capacity.demand import GpuSample, fit_meter
from esnode.power.capacity.model import GpuDemand, NodeDemand
from esnode.power.capacity.rack import Demands, node_slots, predict_rack, predict_rack_caps
from esnode.power.report._held_demand import demand_steps
from esnode.readings._speed_curves import Points
from esnode.readings.limits import LimitRange


class ShadowRack(NamedTuple):
    """A rack's budget and present demand."""

    layout: Layout
    budget_watts: int
    peak_watts: int | None
    demands: Demands
    default_watts: float

    def caps(self) -> dict[str, int]:
        """Return each known node's cap, by slot."""
        return predict_rack_caps(self.layout, self.budget_watts, self.demands, self.peak_watts)

    def effects(self) -> dict[str, tuple[float, float]]:
        """Return slowdown and gain with the site's limits `kept` and `lifted`; empty without work.

        The gain is over those limits or, if there are none, over static equal caps.
        """
        layout, watts, peak, demands, default = self
        is_limited = any(g.ceiling_watts < default for n in demands.values() for g in n.gpus)
        static = predict_rack(layout, WATTS_MAX if is_limited else watts, demands, is_static=True)
        cases = {"kept": demands} | ({"lifted": lifted(demands)} if is_limited else {})
        return {
            name: (round(1 - speed, 4), round(speed - static.speed_ratio, 4))
            for name, nodes in cases.items()
            if (speed := predict_rack(layout, watts, nodes, 0, peak).speed_ratio) is not None
            and static.speed_ratio is not None
        }


def gossiped_demands(
    layout: Layout, states: Mapping[NodeId, NodeState], gpu: LimitRange, curve: Points
) -> Demands:
    """Return the demand of each node that reports all its GPUs, and whose GPUs fit the range."""
    demands = {}
    members = {slot.node_id for slot in node_slots(layout)}
    for node_id, state in states.items():
        lowest = state.power_lowest_watts
        highest = state.power_highest_watts
        draw = state.power_draw_watts
        samples = [
            GpuSample(one.power_draw_watts, one.power_cap_watts)
            for one in state.gpus
            if one.power_draw_watts is not None and one.power_cap_watts
            if gpu.minimum_watts <= one.power_cap_watts <= gpu.maximum_watts
        ]
        if not (node_id in members and lowest and highest and 0 < len(samples) == len(state.gpus)):
            continue
        demands[node_id] = NodeDemand(
            floor_watts=lowest,
            lowest_watts=lowest,
            highest_watts=highest,
            gpus=tuple(
                GpuDemand(
                    lowest_watts=gpu.minimum_watts,
                    highest_watts=gpu.maximum_watts,
                    steps=demand_steps([one], [0], gpu.maximum_watts),
                    ceiling_watts=one.limit_watts,
                )
                for one in samples
            ),
            meter=fit_meter([sum(one.draw_watts for one in samples)], [draw])
            if draw and not state.is_power_draw_estimated
            else None,
            speed_curve=curve,
        )
    return demands

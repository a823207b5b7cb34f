"""Gangs: nodes running one synchronous job at the speed of the slowest member."""

from simulations.power.node import PowerNode
from simulations.power.site import Site

DEMAND_RATIOS = (0.6, 1.0)


def form_gangs(site: Site, size: int) -> list[list[PowerNode]]:
    """Group all nodes into gangs of `size`, with demand above their fair share."""
    nodes = list(site.nodes.values())
    for place, node in enumerate(nodes):
        node.gang, node.weight = f"job {place // size}", 4
        ratio = site.chance.uniform(*DEMAND_RATIOS)
        node.machine.demand_watts = int(ratio * node.machine.maximum_watts)
        node.push_wants()
    return [nodes[at : at + size] for at in range(0, len(nodes), size)]


def spread_of(gangs: list[list[PowerNode]]) -> tuple[float, float]:
    """Return the largest spread of cap/demand within a gang, and the total watts wasted."""
    worst, wasted = 0.0, 0.0
    for gang in gangs:
        speeds = [min(1.0, one.machine.limit_watts / one.machine.demand_watts) for one in gang]
        slowest = min(speeds)
        worst = max(worst, max(speeds) - slowest)
        wasted += sum(
            (speed - slowest) * one.machine.demand_watts
            for one, speed in zip(gang, speeds, strict=True)
        )
    return worst, wasted

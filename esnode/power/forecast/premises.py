"""The same nodes under another premise: without the site's limits, with meters, or other jobs."""

from collections.abc import Sequence
from math import inf
from statistics import fmean

from cluster.base.structs import replace
from esnode.power.forecast.demand import typical_meter
from esnode.power.forecast.model import DemandStep, GpuDemand, MeterLine, NodeDemand
from esnode.power.forecast.rack import Demands


def lifted(demands: Demands) -> Demands:
    """Return the same nodes without the limits that the site has set."""
    return {
        node_id: replace(node, gpus=tuple(replace(gpu, ceiling_watts=inf) for gpu in node.gpus))
        for node_id, node in demands.items()
    }


def is_held_by_site_limits(node: NodeDemand) -> bool:
    """Whether a GPU would draw more than the limit that the site has set on it outside esnode."""
    return any(step.watts > gpu.ceiling_watts for gpu in node.gpus for step in gpu.steps)


def without_bursts(demands: Demands) -> Demands:
    """Return the same nodes under a budget that does not let them burst together."""
    return {node_id: replace(node, may_burst=False) for node_id, node in demands.items()}


def with_load(demands: Demands, load: str) -> Demands:
    """Return the same nodes with this `load` for all their work."""

    def declared(gpu: GpuDemand) -> GpuDemand:
        return replace(gpu, steps=[step._replace(load=load) for step in gpu.steps])

    return {
        node_id: replace(node, gpus=tuple(map(declared, node.gpus)))
        for node_id, node in demands.items()
    }


def with_steps(node: NodeDemand, steps: Sequence[Sequence[DemandStep]]) -> NodeDemand:
    """Return the same node with these steps of demand, in the order of its GPUs."""
    pairs = zip(node.gpus, steps, strict=True)
    return replace(node, gpus=tuple(replace(gpu, steps=own) for gpu, own in pairs))


def steady_steps(gpu: GpuDemand, watts: float) -> list[DemandStep]:
    """Return a constant demand at the times of a GPU's steps."""
    return [
        DemandStep(watts, watts, has_process=watts > 0, seconds=step.seconds) for step in gpu.steps
    ]


def with_meter_slope(demands: Demands, slope: float) -> Demands:
    """Return the same nodes with this slope, and the same metered draw at their usual work."""

    def turned(node: NodeDemand) -> NodeDemand:
        rows = zip(*(gpu.steps for gpu in node.gpus), strict=True)
        totals = [sum(step.watts for step in row) for row in rows]
        if node.meter is None or not any(totals):
            return node
        usual_watts = fmean(totals, weights=totals)
        base_watts = node.meter.base_watts + (node.meter.slope - slope) * usual_watts
        return replace(node, meter=MeterLine(base_watts, slope))

    return {node_id: turned(node) for node_id, node in demands.items()}


def with_meters(demands: Demands) -> Demands:
    """Return the same nodes with a typical meter where they have none."""
    return {
        node_id: replace(node, meter=node.meter or _typical_within_reserve(node))
        for node_id, node in demands.items()
    }


def _typical_within_reserve(node: NodeDemand) -> MeterLine:
    """Return a typical meter, or the node's reserve if a busy typical node would exceed that."""
    typical = typical_meter(len(node.gpus))
    reserve = node.feedback_line
    busy_watts = sum(gpu.highest_watts for gpu in node.gpus)
    return min(typical, reserve, key=lambda line: line.base_watts + line.slope * busy_watts)

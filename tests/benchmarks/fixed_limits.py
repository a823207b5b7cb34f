"""Computes the baseline of the benchmarks: the best fixed GPU limit, chosen with hindsight.

That limit keeps a fully busy rack within the peak. For one known workload, it also keeps every
minute's mean within the budget. It leaves the same safety margin as esnode. Like tuned caps, it
is set by a meter, and so needs no reserve for fans and CPUs.
"""

from bisect import bisect_left

from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.drivers.simulated.parts import H100
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.forecast.model import DemandStep, GpuDemand, MeterLine, NodeDemand, fixed_limits
from esnode.power.forecast.rack import shared_and_metered_watts, without_reserves
from simulations.power.runs import PEAK_RATIO
from simulations.power.trace_node import inlet_watts
from simulations.power.trace_rack import node_watts


def best_fixed_limit(trace, budget_watts):
    """Return the best fixed limit for all GPUs of a workload, with the usual peak."""
    nodes = true_demands(trace)
    _, metered = without_reserves(layout_of(nodes), nodes)
    return _best_limit(metered, budget_watts)


def reserved_fixed_limit(trace, budget_watts, meter=None):
    """Return the lower limit that also keeps esnode's reserve for fans and CPUs within the peak."""
    return _best_limit(true_demands(trace, meter), budget_watts)


def fixed_limit_budget(trace, limit_watts):
    """Return the lowest budget whose `reserved_fixed_limit` reaches `limit_watts`."""
    nodes = true_demands(trace)
    budgets = range(round(2 * sum(node.highest_watts for node in nodes.values())))
    return bisect_left(budgets, limit_watts, key=lambda watts: _best_limit(nodes, watts))


def _best_limit(nodes, budget_watts):
    peak_watts = int(PEAK_RATIO * budget_watts)
    bounds = shared_and_metered_watts(layout_of(nodes), budget_watts, peak_watts)
    return min(fixed_limits(list(nodes.values()), *bounds, knows_demand=True))


def layout_of(nodes):
    """Return the description of a rack that has these nodes and the default safety margin."""
    slots = tuple(
        Slot(name=name, node_id=name, floor_watts=round(node.floor_watts))
        for name, node in nodes.items()
    )
    return Layout(margin_ppm=MARGIN_PPM_DEFAULT, slots=slots)


def true_demands(trace, meter=None):
    """Convert a recorded workload to the input of the capacity prediction, by node, without
    sampling it.

    `meter` converts the GPUs' draw to a node's, and defaults to that of the simulated nodes.
    """
    seconds = trace.step_seconds
    gpus = [
        GpuDemand(
            lowest_watts=H100.limit_min_watts,
            highest_watts=H100.limit_max_watts,
            steps=[DemandStep(watts, watts, seconds=seconds) for watts in column],
        )
        for column in zip(*trace.rows, strict=True)
    ]
    return {
        name: NodeDemand(
            floor_watts=round(node_watts(len(columns), H100.limit_min_watts)),
            lowest_watts=node_watts(len(columns), H100.limit_min_watts),
            highest_watts=node_watts(len(columns), H100.limit_max_watts),
            meter=meter
            or MeterLine(base_watts=inlet_watts(0, len(columns)), slope=inlet_watts(1, 0)),
            gpus=tuple(gpus[column] for column in columns),
        )
        for name, columns in trace.nodes.items()
    }

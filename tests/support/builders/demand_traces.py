"""Demand traces and budgets for replays."""

import random
from pathlib import Path

from esnode.drivers.simulated.demand_traces import (
    DemandTrace,
    TraceColumn,
)
from simulations.power.trace_rack import node_watts

SHARED = Path(__file__).resolve().parents[4] / "shared"
GPUS = 4


def trace_of(seconds, *loads, jobs=None, ripple=0.015):
    """One node for each load: watts, or a function of the time and the GPU."""
    rng = random.Random(1)
    columns = tuple(
        TraceColumn(f"n{node}", gpu, jobs[node] if jobs else f"job{node}")
        for node in range(len(loads))
        for gpu in range(GPUS)
    )
    times = tuple(step / 10 for step in range(10 * seconds))
    rows = tuple(
        tuple(
            min(700, round((load(at, gpu) if callable(load) else load) * rng.gauss(1, ripple)))
            for load in loads
            for gpu in range(GPUS)
        )
        for at in times
    )
    return DemandTrace(columns=columns, seconds=times, rows=rows)


def budget_for(trace, static_watts):
    """The budget at which static caps would be this much per GPU."""
    return round(len(trace.nodes) * node_watts(GPUS, static_watts) / 0.97)


def activity(rack):
    nodes = rack.nodes.values()
    return sum(one.credited_total for one in nodes), sum(one.gpus.writes_total for one in nodes)

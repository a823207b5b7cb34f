"""Builds demand traces and matching power budgets for simulations.

A demand trace lists the watts that each GPU would draw over time without a limit.
"""

import atexit
import random
import shutil
import tempfile
from functools import cache
from pathlib import Path

from esnode.drivers.simulated.demand_traces import (
    DemandTrace,
    TraceColumn,
    write_demand_trace,
)
from simulations.power.trace_rack import node_watts

SHARED = Path(__file__).resolve().parents[4] / "shared"
GPUS = 4


def trace_of(seconds, *loads, jobs=None, ripple=0.015, gpus=GPUS, first_node=0):
    """Return each GPU's wanted watts over time, for one node per item of `loads`.

    An item is either constant watts, or a function of the time and the GPU's index.
    """
    rng = random.Random(1)
    columns = tuple(
        TraceColumn(f"n{first_node + node}", gpu, jobs[node] if jobs else f"job{node}")
        for node in range(len(loads))
        for gpu in range(gpus)
    )
    times = tuple(step / 10 for step in range(10 * seconds))
    rows = tuple(
        tuple(
            min(700, round((load(at, gpu) if callable(load) else load) * rng.gauss(1, ripple)))
            for load in loads
            for gpu in range(gpus)
        )
        for at in times
    )
    return DemandTrace(columns=columns, seconds=times, rows=rows)


@cache
def demand_file(name):
    """Return a recorded trace or, in a plain clone, a generated one of the same size and kind.

    For tests of a guarantee, which must hold under any demand.
    """
    recorded = SHARED / f"fixtures/demand/{name}.csv.gz"
    if recorded.exists():
        return recorded
    rng = random.Random(name)

    def alternating(high_watts, high_seconds, low_watts, low_seconds):
        by_second = []
        while len(by_second) < 300:
            by_second += [high_watts] * rng.randint(*high_seconds)
            by_second += [low_watts] * rng.randint(*low_seconds)
        return lambda at, _: by_second[int(at)]

    loads = [alternating(660, (40, 90), 300, (2, 6)) for _ in range(4)]
    if "idle" in name:
        loads[2:] = 70, 210
    elif name != "training":
        loads[2:] = (alternating(600, (1, 6), 200, (3, 15)) for _ in range(2))
    trace = trace_of(300, *loads, gpus=8, first_node=1)
    folder = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    write_demand_trace(folder / "demand.csv", trace, trace.rows)
    return folder / "demand.csv"


def budget_for(trace, static_watts):
    """Return the rack budget at which fixed, equal limits would give each GPU `static_watts`."""
    return round(len(trace.nodes) * node_watts(GPUS, static_watts) / 0.97)


def activity(rack):
    nodes = rack.nodes.values()
    return sum(one.credited_total for one in nodes), sum(one.gpus.writes_total for one in nodes)

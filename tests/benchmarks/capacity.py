"""`python -m tests.benchmarks.capacity TRACE... [--budgets 60,70,80,90] [--peak 1.25]`.

Predicts the speed from the first half of each demand trace, as `esnode power capacity` does, and
compares it with the agent's own allocation on the second half. The prediction sees only what an
agent records by default: each GPU's draw, limit, throttle flag and job, and the node's meter, every
5 s.
"""

import argparse
import sys
from collections import Counter
from pathlib import Path
from statistics import fmean

from cluster.base.structs import replace
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.config import Config
from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.parts import H100
from esnode.power.budgets.genesis_file import MARGIN_PPM_DEFAULT
from esnode.power.forecast.demand import GpuSample, fit_meter
from esnode.power.forecast.model import GpuDemand, NodeDemand
from esnode.power.forecast.rack import predict_rack
from esnode.power.report.held_demand import demand_steps
from simulations.power.trace_node import inlet_watts
from simulations.power.trace_processes import TraceProcesses
from simulations.power.trace_rack import node_watts
from simulations.replay.demand import evaluate

LOWEST, HIGHEST = H100.limit_min_watts, H100.limit_max_watts
TOLERANCE_POINTS = 3


def recorded_demand(trace, limits, columns, interval_seconds=None):
    every = round((interval_seconds or Config().scrape_interval) / trace.step_seconds)
    rows = list(zip(trace.rows, limits, strict=True))[every::every]
    times_ms = [round(1000 * at) for at in trace.seconds[every::every]]
    processes = TraceProcesses(trace)

    idle_counts = Counter()

    def job(column, at_ms):
        """Return a GPU's job label. After an idle period, the GPU counts as running a new job."""
        if processes.is_running(column, at_ms / 1000 - trace.seconds[0]):
            return f"{trace.columns[column].job} {idle_counts[column]}"
        idle_counts[column] += 1
        return ""

    gpus = [
        [
            GpuSample(min(row[at], limit[at]), limit[at], row[at] > limit[at], job(at, at_ms))
            for (row, limit), at_ms in zip(rows, times_ms, strict=True)
        ]
        for at in columns
    ]
    draws = [sum(sample.draw_watts for sample in step) for step in zip(*gpus, strict=True)]
    return NodeDemand(
        floor_watts=node_watts(len(gpus), LOWEST),
        lowest_watts=node_watts(len(gpus), LOWEST),
        highest_watts=node_watts(len(gpus), HIGHEST),
        meter=fit_meter(draws, [inlet_watts(watts, len(gpus)) for watts in draws]),
        gpus=tuple(
            GpuDemand(
                lowest_watts=LOWEST,
                highest_watts=HIGHEST,
                steps=demand_steps(samples, times_ms, HIGHEST),
            )
            for samples in gpus
        ),
    )


def predicted_percent(trace, limits, budget_watts, peak_watts):
    nodes = {name: recorded_demand(trace, limits, gpus) for name, gpus in trace.nodes.items()}
    slots = tuple(
        Slot(name=name, node_id=name, floor_watts=round(node.floor_watts))
        for name, node in nodes.items()
    )
    layout = Layout(margin_ppm=MARGIN_PPM_DEFAULT, slots=slots)
    return 100 * predict_rack(layout, budget_watts, nodes, peak_watts=peak_watts).speed_ratio


def errors(trace, budget_percent, peak_ratio):
    """Return each predicted speed minus the replayed speed, in percentage points."""
    half = len(trace.rows) // 2
    first, second = (
        replace(trace, seconds=trace.seconds[part], rows=trace.rows[part])
        for part in (slice(half), slice(half, None))
    )
    highest_watts = sum(node_watts(len(gpus), HIGHEST) for gpus in trace.nodes.values())
    budget = round(highest_watts * budget_percent / 100)
    peak = peak_ratio and round(peak_ratio * budget)
    (before, limits), (after, _) = (evaluate(part, budget, peak) for part in (first, second))
    capped = predicted_percent(first, limits, budget, peak)
    uncapped = predicted_percent(first, [[HIGHEST] * len(trace.columns)] * half, budget, peak)
    return {
        "recorded without caps": uncapped - after["work_percent"],
        "recorded under the budget": capped - after["work_percent"],
        "a replay of the first half": before["work_percent"] - after["work_percent"],
    }


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.capacity")
    parser.add_argument("traces", nargs="+", type=Path)
    parser.add_argument("--budgets", default="60,70,80,90", help="percent of the maximum draw")
    parser.add_argument("--peak", type=float, help="as a multiple of the budget")
    options = parser.parse_args()
    cases = {}
    for path in options.traces:
        trace = read_demand_trace(path)
        for percent in options.budgets.split(","):
            name = f"{path.name} at {percent} %"
            cases[name] = errors(trace, float(percent), options.peak)
            print(name, *(f"{one:+.1f}" for one in cases[name].values()), file=sys.stderr)
    for basis in next(iter(cases.values())):
        found = {name: case[basis] for name, case in cases.items()}
        worst = max(found, key=lambda name: abs(found[name]))
        close = sum(abs(one) <= TOLERANCE_POINTS for one in found.values())
        print(
            f"{basis}: mean error {fmean(map(abs, found.values())):.1f} points, bias "
            f"{fmean(found.values()):+.1f}, {close}/{len(found)} within {TOLERANCE_POINTS}, "
            f"worst {found[worst]:+.1f} ({worst})"
        )


if __name__ == "__main__":
    main()

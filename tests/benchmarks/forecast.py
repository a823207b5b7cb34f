"""`python -m tests.benchmarks.forecast [DEMAND:NODES...] [--seeds 1,2] [--cache FOLDER]`.

Compares the slowdown that `esnode power capacity` predicts with a replay of the agent's own
allocation. DEMAND is a trace file, or a pattern of generated demand. NODES sets the budget as in
`more_nodes`, where 100 fit without caps. The prediction sees only an uncapped recording, with one
reading of each GPU every 5 s, or every `--interval`.
"""

import argparse
import json
from pathlib import Path
from statistics import fmean

from esnode.drivers.simulated.parts import H100
from esnode.drivers.simulated.sensors import parse_sensors
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import forecast
from simulations.power.runs import PEAK_RATIO
from simulations.power.trace_rack import TraceRack
from tests.benchmarks.capacity import recorded_demand
from tests.benchmarks.fixed_limits import layout_of
from tests.benchmarks.more_nodes import budget_for, is_generated, make_trace, name_of
from tests.benchmarks.scoring import scores

SENSORS = parse_sensors("realistic,gpu-mean=1,flicker=0.1")
DEFAULT_CASES = ("day:138", "day:150", "short:145", "pauses:145", "idle:145")


def replayed_limits(trace, budget_watts, peak_watts, cache_file):
    if cache_file and cache_file.exists():
        return json.loads(cache_file.read_text())
    limits = TraceRack(trace, budget_watts, peak_watts=peak_watts, sensors=SENSORS).play()
    if cache_file:
        cache_file.write_text(json.dumps(limits))
    return limits


def predicted_scores(trace, budget_watts, peak_watts, interval_seconds=None):
    """Return the predicted slowdown of all work and of the slowest job, in percent."""
    uncapped = [[H100.limit_max_watts] * len(trace.columns)] * len(trace.rows)
    nodes = {
        name: recorded_demand(trace, uncapped, gpus, interval_seconds)
        for name, gpus in trace.nodes.items()
    }
    planned = forecast(Setting(layout_of(nodes), budget_watts, peak_watts), nodes).planned
    return 100 * (1 - planned.speed_ratio), 100 * (1 - planned.worst_job_speed_ratio)


def compare(demand, nodes, seed, options):
    """Print the predicted and the replayed slowdown of one case, and return the prediction's error
    in percentage points.
    """
    name = f"{demand}, seed {seed}" if is_generated(demand) else name_of(demand)
    trace = make_trace(demand, seed)
    budget = budget_for(trace, nodes)
    peak = None if options.strict else round(PEAK_RATIO * budget)
    cache_file = options.cache and options.cache / f"{name}, {budget}, {peak}.json"
    replayed, _, replayed_worst = scores(trace, replayed_limits(trace, budget, peak, cache_file))
    predicted, predicted_worst = predicted_scores(trace, budget, peak, options.interval)
    print(
        f"| {name} | {nodes:g} | {predicted:.1f}% | {replayed:.1f}% | {predicted - replayed:+.2f} "
        f"| {predicted_worst:.1f}% | {replayed_worst:.1f}% |",
        flush=True,
    )
    return predicted - replayed


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.forecast")
    option = parser.add_argument
    option("cases", nargs="*", metavar="DEMAND:NODES", default=DEFAULT_CASES)
    option("--seeds", default="1", help="of the generated demand")
    option("--interval", type=int, help="seconds between the recorded readings")
    option("--strict", action="store_true", help="allow no peak")
    option("--cache", type=Path, help="a folder that keeps the replays; stale if the agent changes")
    options = parser.parse_args()
    seeds = [int(seed) for seed in options.seeds.split(",")]
    print("| Demand | Nodes | Predicted | Replay | Error | Slowest job: predicted | Replay |")
    errors = []
    for case in options.cases:
        demand, _, nodes = case.rpartition(":")
        for seed in seeds if is_generated(demand) else seeds[:1]:
            errors.append(compare(demand, float(nodes), seed, options))
    print(
        f"Mean error {fmean(map(abs, errors)):.2f} points, bias {fmean(errors):+.2f}, "
        f"worst {max(errors, key=abs):+.2f}"
    )


if __name__ == "__main__":
    main()

"""`python -m tests.benchmarks.more_nodes`: the nodes that fit one budget at a 2% slowdown.

For an hour of generated demand, this finds the lowest budget at which each method keeps 98% of the
uncapped work. The number of nodes is inversely proportional to that budget. Without caps, the
budget must cover the metered draw of a fully busy rack.
"""

import argparse
import sys
from bisect import bisect_left
from math import sqrt

from esnode.drivers.simulated.sensors import REALISTIC
from esnode.readings._speed_curves import DEFAULT
from simulations.driver import run_all
from simulations.power.runs import PEAK_RATIO
from simulations.power.trace_node import inlet_watts
from simulations.replay import demand, demand_score
from simulations.replay._generated_demand import JOB_COUNTS, LEVEL_SECONDS, generate_demand

SLOWDOWN_POINTS = 2.0
TOLERANCE_POINTS = 0.1
REPLAYS_MAX = 6
USABLE_RATIO = 0.97


def static_budget(trace, baseline, highest_watts):
    budgets = range(highest_watts // 2, 2 * highest_watts, 10)

    def work_percent(budget):
        return demand_score.work_percent(trace, baseline(trace, budget))

    return budgets[bisect_left(budgets, 100 - SLOWDOWN_POINTS, key=work_percent)]


def search(trace, budget, uncapped_watts, seed, has_peak):
    """Return the last replay of a secant search. The slowdown is about quadratic in the budget."""
    last_budget = uncapped_watts
    last_root = 0.0
    for _ in range(REPLAYS_MAX):
        peak = int(PEAK_RATIO * budget) if has_peak else None
        result, limits = demand.evaluate(trace, budget, peak, seed, sensors=REALISTIC)
        slowdown = max(0.0, 100 - result["work_percent"])
        print(f"{budget} W: {slowdown:.2f}% slower", file=sys.stderr, flush=True)
        root = sqrt(slowdown)
        if abs(slowdown - SLOWDOWN_POINTS) <= TOLERANCE_POINTS or root == last_root:
            break
        step = (sqrt(SLOWDOWN_POINTS) - root) * (budget - last_budget) / (root - last_root)
        last_budget = budget
        last_root = root
        budget = max(round(budget + step), demand.lowest_budget_watts(trace, len(trace.nodes)))
    return result, limits


def table_row(case):
    jobs, pattern, seed, has_peak = case
    trace = generate_demand(jobs, pattern, seed)
    gpus = len(trace.columns)
    uncapped_watts = round(inlet_watts(700 * gpus, gpus) / USABLE_RATIO)
    tuned_watts = static_budget(trace, demand_score.tuned_static_limits, uncapped_watts)
    first_watts = round(0.83 * tuned_watts) if has_peak and jobs > 1 else tuned_watts
    result, limits = search(trace, first_watts, uncapped_watts, seed, has_peak)
    worst_percent = min(demand_score._jobs_percent(trace, limits, DEFAULT).values())
    cells = (
        f"{jobs} | `{pattern}`",
        f"{100 * uncapped_watts / tuned_watts:.0f}",
        f"{100 * uncapped_watts / result['budget_watts']:.0f}",
        f"{100 - result['work_percent']:.1f}%",
        f"{100 - worst_percent:.1f}%",
        f"{result['highest_minute_ratio']:.1%}",
    )
    return f"| {' | '.join(cells)} |"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loads", type=int, nargs="+", choices=JOB_COUNTS, default=(1, 4, 16))
    parser.add_argument("--strict", action="store_true", help="allow no peak")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=1, help="processes for the replays (1)")
    options = parser.parse_args()
    cases = [
        (jobs, pattern, options.seed, not options.strict)
        for jobs in options.loads
        for pattern in LEVEL_SECONDS
    ]
    print("| Jobs | Pattern | Tuned caps | esnode | Slowdown | Of the worst job | Highest minute |")
    for row in run_all(table_row, cases, options.jobs):
        print(row, flush=True)


if __name__ == "__main__":
    main()

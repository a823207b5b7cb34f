"""`python -m tests.benchmarks.measured FOLDER`: esnode against fixed limits, on recorded demand.

FOLDER holds public recordings of GPU power; `tests/benchmarks/README.md` says how to fill it. Each
workload runs under one budget: with a share of its rack's GPUs in use that varies around 75%, and
with a constant 50, 75 and 100%.

The demand is recorded. These are assumed:

- The GPUs are H100s in servers that draw 1,450 W plus 1.25 times their GPUs' watts. Recordings of
  other GPUs are scaled by their default limits.
- Speed follows the A40 and V100 training curve, and a limit stretches neither a burst nor a job.
- A job opens its GPUs 5 s before it draws power.
- Each node has a meter with `realistic` delay and noise. The peak is 1.25 times the budget.
"""

import argparse
import sys
from functools import partial
from math import inf
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from esnode.drivers.simulated.sensors import REALISTIC
from esnode.model.speed_curves import DEFAULT
from esnode.power.forecast.outlook import SPEED_ERROR_POINTS
from simulations.driver import run_all
from simulations.power.trace_node import inlet_watts
from simulations.replay import demand_score
from tests.benchmarks.fixed_limits import best_fixed_limit, reserved_fixed_limit
from tests.benchmarks.measured.cases import SET_UPS, USES, build_cases, replay
from tests.benchmarks.measured.predictions import Predicted, predict
from tests.benchmarks.measured.racks import GPUS
from tests.benchmarks.measured.recordings import MissingRecording
from tests.benchmarks.scoring import slowdown_percent, tally_work


class Result(NamedTuple):
    """The result of one workload at one share of GPUs in use.

    Each dictionary has an entry for every esnode configuration or baseline. Slowdowns are in
    percent.
    """

    workload: str
    use: str
    budget_watts: int
    slowdowns: dict[str, float]
    behind_points: dict[str, float]
    """The most that any job is slower than with fixed limits, in percentage points.

    A budget with a peak is compared with the best fixed limit, and one without a peak with tuned
    caps.
    """
    highest_minute_ratio: float
    highest_ratio: float
    above_budget_ratio: float
    """The fraction of time in which the draw exceeds the budget.

    This field and the next two describe the budget with a peak.
    """
    highest_strict_ratio: float
    predicted: Predicted


def run_case(case, cache):
    trace, budget_watts = case.trace, case.budget_watts
    limits = {set_up: replay(case, set_up, cache) for set_up in SET_UPS}
    limits["tuned"] = list(demand_score.tuned_static_limits(trace, budget_watts))
    limits["fixed"] = case.fixed(best_fixed_limit(trace, budget_watts))
    limits["reserved"] = case.fixed(reserved_fixed_limit(trace, budget_watts))
    tallies = {name: tally_work(trace, rows) for name, rows in limits.items()}

    def behind_points(set_up, baseline):
        ours, theirs = (tallies[name].whole_job_speed_ratios for name in (set_up, baseline))
        return max(100 * (theirs[job] - ours[job]) for job in ours)

    def draw_ratios(set_up):
        rows = zip(trace.rows, limits[set_up], strict=True)
        return [inlet_watts(sum(map(min, *row, strict=False)), GPUS) / budget_watts for row in rows]

    minute_watts = demand_score.highest_minute_watts(trace, limits["peak"], REALISTIC)
    return Result(
        workload=case.workload,
        use=case.use,
        budget_watts=budget_watts,
        slowdowns={
            name: slowdown_percent(tally.speed_ratio(DEFAULT)) for name, tally in tallies.items()
        },
        behind_points={
            set_up: behind_points(set_up, "fixed" if set_up == "peak" else "tuned")
            for set_up in SET_UPS
        },
        highest_minute_ratio=minute_watts / budget_watts,
        highest_ratio=max(draw_ratios("peak")),
        above_budget_ratio=fmean(ratio > 1 for ratio in draw_ratios("peak")),
        highest_strict_ratio=max(*draw_ratios("strict"), *draw_ratios("calibrated")),
        predicted=predict(case),
    )


def table_row(result):
    cells = (
        f"`{result.workload}` | {result.use}",
        *(f"{result.slowdowns[name]:.1f}" for name in ("peak", "fixed")),
        f"{result.behind_points['peak']:+.1f}",
        *(f"{result.slowdowns[name]:.1f}" for name in ("strict", "calibrated", "tuned")),
        f"{result.behind_points['strict']:+.1f}",
    )
    return f"| {' | '.join(cells)} |"


def print_summary(results):
    for use in USES:
        rows = [result.slowdowns for result in results if result.use == use]
        means = (f"{name} {fmean(row[name] for row in rows):.1f}" for name in rows[0])
        print(f"Mean slowdown with {use} use: {', '.join(means)}")
    budgets = {result.workload: f"{result.budget_watts:,} W" for result in results}
    print("Budgets:", ", ".join(f"{name} {watts}" for name, watts in budgets.items()))
    print(
        f"With the peak: highest minute {max(one.highest_minute_ratio for one in results):.1%}, "
        f"highest draw {max(one.highest_ratio for one in results):.1%}, above the budget for up to "
        f"{max(one.above_budget_ratio for one in results):.0%} of the time. Strict: highest draw "
        f"{max(one.highest_strict_ratio for one in results):.1%}."
    )


def check_predictions(results):
    """Print each prediction's error, and return whether all are within their stated ranges."""
    misses = []
    errors = []
    gains_count = 0
    for result in results:
        name = f"{result.workload} at {result.use}"
        slowdowns = result.slowdowns
        for set_up, predicted in result.predicted.slowdowns.items():
            errors.append(slowdowns[set_up] - predicted)
            if abs(errors[-1]) > SPEED_ERROR_POINTS:
                misses.append(f"{name}, {set_up}: {slowdowns[set_up]:.1f}, not {predicted:.1f}")
        for set_up, stated in result.predicted.gains.items():
            gains_count += 1
            points = slowdowns["strict"] - slowdowns[set_up]
            low_points = -inf if stated.low_points is None else stated.low_points
            if not low_points <= points <= stated.high_points:
                misses.append(f"{name}, {set_up}: gains {points:.1f}, not {tuple(stated)}")
    print(
        f"{len(errors)} predicted speeds are {-min(errors):.1f} points too slow to "
        f"{max(errors):.1f} too fast. Of those and {gains_count} printed gains, {len(misses)} miss "
        "their stated range.",
        *misses,
        sep="\n",
    )
    return not misses


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    option = parser.add_argument
    option("folder", type=Path, metavar="FOLDER")
    option("--workloads", nargs="+", metavar="NAME", help="default: all")
    option("--seed", type=int, default=1, help="of the jobs' order and the sensors (1)")
    option("--picture", type=Path, metavar="SVG", help="draw the means; needs the figures extra")
    option("--cache", type=Path, help="a folder that keeps the replays; stale if the agent changes")
    option("--jobs", type=int, default=1, help="processes for the replays (1)")
    options = parser.parse_args()
    if options.picture:
        # Import before the replays, so that a missing library wastes none of them.
        from tests.benchmarks.measured.picture import draw
    try:
        cases = build_cases(options.folder, options.workloads, options.seed)
    except MissingRecording as error:
        parser.error(str(error))
    if not cases:
        parser.error("no workload has such a name; tests/benchmarks/measured/racks.py lists them")
    print(
        "| Workload | In use | Peak | Best fixed limits | Worst job | Strict | Calibrated "
        "| Tuned caps | Worst job, strict |"
    )
    results = []
    for result in run_all(partial(run_case, cache=options.cache), cases, options.jobs):
        print(table_row(result), flush=True)
        results.append(result)
    print_summary(results)
    if options.picture:
        draw(results, options.picture)
    return 0 if check_predictions(results) else 1


if __name__ == "__main__":
    # The workers of `--jobs` can import this module's functions only under its real name.
    from tests.benchmarks.measured.__main__ import main as importable_main

    sys.exit(importable_main())

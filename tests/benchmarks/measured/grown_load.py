"""`python -m tests.benchmarks.measured.grown_load FOLDER`: fixed limits after the load has grown.

Each workload's best fixed limits are chosen for a rack in which half or three quarters of the GPUs
are in use. The rack then fills up, and the limits stay. Prints the highest minute of the full rack
in percent of the budget, for those limits and for tuned caps.
"""

import argparse
from pathlib import Path

from esnode.drivers.simulated.sensors import REALISTIC
from simulations.replay import demand_score
from tests.benchmarks.fixed_limits import best_fixed_limit
from tests.benchmarks.measured.cases import build_cases
from tests.benchmarks.measured.recordings import MissingRecording

CHOSEN_AT = ("50%", "75%")


def highest_minutes(cases):
    """Return the ratios of one workload, whose cases are given by the share of GPUs in use."""
    full = cases["100%"]
    limits = [
        full.fixed(best_fixed_limit(cases[use].trace, full.budget_watts)) for use in CHOSEN_AT
    ]
    limits.append(list(demand_score.tuned_static_limits(full.trace, full.budget_watts)))
    return [
        demand_score.highest_minute_watts(full.trace, rows, REALISTIC) / full.budget_watts
        for rows in limits
    ]


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("folder", type=Path, metavar="FOLDER")
    try:
        cases = build_cases(parser.parse_args().folder, None, seed=1)
    except MissingRecording as error:
        parser.error(str(error))
    print(f"| Workload | {' | '.join(f'Chosen at {use}' for use in CHOSEN_AT)} | Tuned caps |")
    for workload in dict.fromkeys(case.workload for case in cases):
        ratios = highest_minutes({case.use: case for case in cases if case.workload == workload})
        print(f"| `{workload}` | {' | '.join(f'{ratio:.1%}' for ratio in ratios)} |", flush=True)


if __name__ == "__main__":
    main()

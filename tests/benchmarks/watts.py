"""`python -m tests.benchmarks.watts`: how soon caps follow a load that moves between real agents.

It injects no faults; `tests.soak.power` does that. The times come from the simulated machines'
files, not from the agents' reports. The exit code is 1 if the budget was exceeded.
"""

import argparse
import random
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.soak.machines import SoakRack
from tests.soak.power import percentiles
from tests.soak.shifts import Shifts
from tests.support.harness.power.power_racks import boottime_seconds

EVERY_SECONDS = 12.0
STARTED_SECONDS = 4.0


def main() -> int:
    """Move the load repeatedly, and print how soon the caps followed."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.watts", description=__doc__)
    parser.add_argument("--nodes", type=int, default=8, metavar="N", help="agents (8)")
    parser.add_argument("--moves", type=int, default=12, metavar="K", help="of work (12)")
    parser.add_argument("--seed", type=int, default=5, metavar="S", help="which chance (5)")
    options = parser.parse_args()
    took: list[float] = []
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        rack = SoakRack(Path(folder), stack, options.nodes, has_disks=False)
        rack.form()
        rack.create_budget()
        shifts = Shifts(rack, random.Random(options.seed))
        time.sleep(STARTED_SECONDS)
        for _ in range(options.moves):
            shifts.move(boottime_seconds())
            time.sleep(EVERY_SECONDS)
            seconds = shifts.follow_seconds(shifts.done[-1], boottime_seconds())
            if seconds is not None:
                took.append(seconds)
                sys.stdout.write(f"{', '.join(shifts.done[-1].names)}: {seconds:.2f} s\n")
                sys.stdout.flush()
        verdict = rack.check_budget()
    sys.stdout.write(
        f"from a move of work to 90 % of the watts: {percentiles(took)}; "
        f"{verdict.violation_count} of "
        f"{verdict.instants} instants over the budget\n"
    )
    return 1 if verdict.violation_count else 0


if __name__ == "__main__":
    sys.exit(main())

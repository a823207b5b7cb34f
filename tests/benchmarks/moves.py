"""`python -m tests.benchmarks.moves [--moves N]`: a job sent to and fro between two real agents.

*Down* is what the job notices: from the last line that it wrote at one node to its first at the
other, its own saving, stopping and starting included. The steps are those of `esnode migrations`.
"""

import argparse
import json
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from tests.benchmarks.measuring import machine_line
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.power.power_racks import NAMES

ONE, TWO = NAMES[:2]


def measure(folder: Path, moves: int) -> dict[str, list[float]]:
    """Return the seconds of each phase of a migration, for every move."""
    seconds: dict[str, list[float]] = {}
    with ExitStack() as stack:
        rack = MovingRack(folder, stack)
        rack.form()
        job = rack.submit(ONE, "placement: {nodes: [gpu-01, gpu-02]}\n")
        at = rack.wait_for(job, ONE, TWO)
        for _ in range(moves):
            time.sleep(1.0)
            other = TWO if at == ONE else ONE
            output = json.loads(rack.run("migrate", "counter", "--to", other, "--json", on=at))
            trip = output["migrations"][0]
            for step, spent in trip["step_seconds"].items():
                seconds.setdefault(f"step {step}", []).append(spent)
            at = rack.wait_for(job, other)
        seconds["down"] = rack.gaps_seconds()
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.moves")
    parser.add_argument("--moves", type=int, default=10)
    options = parser.parse_args()
    print(machine_line())
    with tempfile.TemporaryDirectory() as name:
        found = measure(Path(name), options.moves)
    for what, spent in found.items():
        print(f"{what:16} {median(spent):6.2f} s ({min(spent):.2f} to {max(spent):.2f})")


if __name__ == "__main__":
    main()

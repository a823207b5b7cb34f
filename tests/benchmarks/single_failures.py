"""`python -m tests.benchmarks.single_failures`: what one failure costs a rack's healthy GPUs.

Each case runs real agents on a virtual clock, and compares their work with the highest equal GPU
limit that the same breakers allow. All cases take about an hour of CPU time.
"""

import argparse
import json
import sys
from itertools import product

from tests.simulation.single_failure_life import AMPERES_PER_NODE, FAILURES, WIRINGS
from tests.support.harness.agent.forked_commands import run_life

LOSS_POINTS_MAX = 3


def measure(wiring, count, failure, amperes=AMPERES_PER_NODE):
    done = run_life("tests.simulation.single_failure_life", wiring, count, failure, amperes)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def meets_targets(result):
    is_safe = max(result["full_ratio"], result["minute_ratio"]) <= 1
    return is_safe and result["points"] >= result["forced_points"] - LOSS_POINTS_MAX


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wirings", nargs="+", choices=WIRINGS, default=WIRINGS)
    parser.add_argument("--nodes", nargs="+", type=int, default=(2, 4, 8))
    parser.add_argument("--failures", nargs="+", choices=FAILURES, default=FAILURES)
    parser.add_argument("--amperes", type=int, default=AMPERES_PER_NODE, help="for each node")
    options = parser.parse_args()

    print("Work is in points above tuned caps. Currents are parts of their ratings.")
    print("FORCED is the least loss that keeps the breakers within their ratings.")
    print(
        "NODES  WIRING     FAILURE               WORK  FORCED  WORST NODE  OF FULL  "
        "MINUTE OF CONTINUOUS"
    )
    missed_count = 0
    for count, wiring, failure in product(options.nodes, options.wirings, options.failures):
        result = measure(wiring, count, failure, options.amperes)
        missed_count += not meets_targets(result)
        print(
            f"{count:5}  {wiring:9}  {failure:19}  {result['points']:+5.1f}  "
            f"{result['forced_points']:+6.1f}  "
            f"{result['worst_node_points']:+10.1f}  {result['full_ratio']:7.1%}  "
            f"{result['minute_ratio']:20.1%}{'' if meets_targets(result) else '  MISSED'}",
            flush=True,
        )
    return 1 if missed_count else 0


if __name__ == "__main__":
    sys.exit(main())

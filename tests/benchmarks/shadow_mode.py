"""`python -m tests.benchmarks.shadow_mode TRACE...`: checks the gain that shadow mode predicts.

Real agents run the start of a recorded workload twice. The first run is in shadow mode, after which
`esnode report` predicts a gain. The second enforces the budget, and its real gain is computed from
the GPUs' limits.
"""

import argparse
import csv
import json
import os
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from esnode.drivers.simulated.demand_traces import read_demand_trace
from simulations.replay import demand, demand_score
from tests.benchmarks.allocation import NODE_WATTS
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.nvml_racks import NvmlRack

TARGET_POINTS = 4


class ShadowRack(NvmlRack):
    mode = "observe"

    def flags_of(self, name):
        jobs = self.folder / f"{name}-jobs"  # as a Slurm prolog writes them
        jobs.mkdir(exist_ok=True)
        for column in (self.trace.columns[at] for at in self.trace.nodes[name]):
            (jobs / str(column.gpu)).write_text(f"{column.job}\n")
        flags = f"--power-control={self.mode}", f"--gpu-job-mapping-dir={jobs}"
        return (*super().flags_of(name), *flags)

    def enforce(self):
        self.mode = "enforce"
        for name in self.names:
            self.agents.pop(name).end()
            self.start(name)
        wait_until(self.is_trading, seconds=180, why="the budget is enforced without a throttle")

    def is_trading(self):
        return all(
            self.grade(name) in ("A", "B") and not self.power(name)["cap"]["throttle_watts"]
            for name in self.names
        )


def write_excerpt(source, target, seconds):
    """Write a shorter copy of a recorded workload, with only its start and every second node.

    Taking every second node keeps the mix of jobs, because a recording lists similar nodes
    together.
    """
    trace = read_demand_trace(source)
    kept = [at for columns in list(trace.nodes.values())[::2] for at in columns]
    with target.open("w", newline="") as file:
        writer, columns = csv.writer(file), [trace.columns[at] for at in kept]
        writer.writerow(["seconds", *(f"{one.node}:{one.gpu}:{one.job}" for one in columns)])
        for at, row in zip(trace.seconds, trace.rows, strict=True):
            if at < seconds:
                writer.writerow([at, *(row[column] for column in kept)])


def compare(path, options):
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        write_excerpt(path, excerpt := Path(name) / "trace.csv", options.seconds)
        rack = ShadowRack(Path(name), stack, excerpt)
        budget = round(options.budget_ratio * NODE_WATTS * len(rack.names))
        rack.form()
        rack.run("power", "budget", "set", "r01", str(budget), "--yes")
        observed = rack.play()
        assert {limit for row in observed.limits for limit in row} == {700}
        (predicted,) = json.loads(rack.run("report", "--json"))["predictions"]
        rack.enforce()
        work = demand_score.work_percent(rack.trace, rack.play().limits)
    static = demand.evaluate(rack.trace, budget)[0]["static_work_percent"]
    ours, theirs = (100 - 100 * predicted[f"{key}slowdown_ratio"] for key in ("", "static_"))
    error = (ours - theirs) - (work - static)
    print(
        f"{path.name}: predicted {ours:.1f} - {theirs:.1f} = {ours - theirs:+.1f}, enforced "
        f"{work:.1f} - {static:.1f} = {work - static:+.1f}, error {error:+.1f} points; load "
        f"average {os.getloadavg()[0]:.1f}",
        flush=True,
    )
    return abs(error) <= TARGET_POINTS


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.shadow_mode", description=__doc__
    )
    parser.add_argument("traces", nargs="+", type=Path)
    parser.add_argument("--seconds", type=float, default=120, help="of each trace (120)")
    parser.add_argument("--budget-ratio", type=float, default=0.7, help="of the maximum (0.7)")
    options = parser.parse_args()
    results = [compare(path, options) for path in options.traces]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())

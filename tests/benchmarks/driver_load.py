"""`python -m tests.benchmarks.driver_load`: real agents on the stand-in NVML library.

`cost` compares the NVML calls and CPU time with those of the last release, under a budget and a
steady load. `defects FOLDER` runs 70 s of four recorded workloads, with a slow disk or a slow
driver on every node.
"""

import argparse
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean

from cluster.base.structs import replace
from esnode.drivers.simulated.demand_traces import read_demand_trace, write_demand_trace
from simulations.replay import demand, demand_score
from tests.benchmarks.measuring import cpu_seconds
from tests.compat.release import LAST_RELEASE, install
from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.power.nvml_racks import NvmlRack, SteadyRack

NODE_BUDGET_WATTS = 6240
WARM_UP_SECONDS = 30
TRACES = ("training", "single-gpu-serving", "llm-serving", "job-churn")
DEFECTS = {
    "none": lambda machine: None,
    "fsync-1.2s": lambda machine: machine.disk.delay(1.2),
    "reads-5ms": lambda machine: machine.library.serialize_calls(0.005),
    "reads-10ms": lambda machine: machine.library.serialize_calls(0.01),
    "reads-15ms": lambda machine: machine.library.serialize_calls(0.015),
    "reads-25ms": lambda machine: machine.library.serialize_calls(0.025),
}


def totals(rack):
    calls = fmean(int(library.read("calls")) for library in rack.libraries.values())
    return calls, fmean(cpu_seconds(agent.pid) for agent in rack.agents.values())


def measure_cost(folder, stack, seconds):
    checkouts = {"old": install(folder, LAST_RELEASE).path, "new": REPOSITORY}
    racks = [SteadyRack(folder / name, stack, checkout=path) for name, path in checkouts.items()]
    for rack in racks:
        rack.form()
        rack.create_budget()
    for load in ("idle", "throttled"):
        for rack in racks if load == "throttled" else ():
            rack.saturate()
        time.sleep(WARM_UP_SECONDS)
        before = list(map(totals, racks))
        time.sleep(seconds)
        (old_calls, old_cpu), (calls, cpu) = (
            [(now - then) / seconds for now, then in zip(totals(rack), first, strict=True)]
            for rack, first in zip(racks, before, strict=True)
        )
        print(
            f"{load}: NVML calls a second {old_calls:.0f} -> {calls:.0f} "
            f"({calls / old_calls:.2f}); CPU {old_cpu:.2%} -> {cpu:.2%} ({cpu / old_cpu:.2f})",
            flush=True,
        )


def write_mixed_trace(source, file):
    """Write a demand trace for one rack, in which each node runs a different recorded workload.

    It uses seconds 60 to 130 of the first node of each recording.
    """
    traces = [read_demand_trace(source / f"{name}.csv.gz") for name in TRACES]
    picks = [(one, at, name) for one, name in zip(traces, TRACES, strict=True) for at in range(8)]
    columns = tuple(
        one.columns[at]._replace(node=name, job=f"{name}-{one.columns[at].job}")
        for one, at, name in picks
    )
    seconds = tuple(at for at in traces[0].seconds if at < 70)
    rows = [[round(one.row_at(60 + second)[at]) for one, at, _ in picks] for second in seconds]
    write_demand_trace(file, replace(traces[0], columns=columns, seconds=seconds, rows=rows), rows)


def measure_defect(folder, stack, source, defect):
    write_mixed_trace(source, folder / "trace.csv")
    rack = NvmlRack(folder, stack, folder / "trace.csv")
    budget = NODE_BUDGET_WATTS * len(rack.names)
    rack.form()
    rack.set_budget(budget)
    for machine in rack.machines.values():
        DEFECTS[defect](machine)
    played = rack.play()
    closings = sum(line.get("is_open") is False for name in rack.names for line in rack.audit(name))
    alarms = [
        one["line"] for name in rack.names for one in rack.audit(name) if one["kind"] == "alarm"
    ]
    is_held = max(map(sum, played.limits)) <= demand_score.pool_watts(rack.trace, budget)
    for machine in rack.machines.values():
        machine.disk.delay(0)
    speeds = demand_score.jobs_percent(rack.trace, played.limits)
    static = demand_score.jobs_percent(rack.trace, demand_score.static_limits(rack.trace, budget))
    worst = min(speeds, key=lambda job: speeds[job] - static[job])
    print(
        f"{defect}: work {demand_score.work_percent(rack.trace, played.limits):.1f}, static caps "
        f"{demand.evaluate(rack.trace, budget)[0]['static_work_percent']:.1f}; gate closed "
        f"{closings} times; bound {'held' if is_held else 'EXCEEDED'}; {len(alarms)} alarms",
        f"worst job: {worst}, {speeds[worst] - static[worst]:+.1f} points",
        f"mean limit: {fmean(map(fmean, played.limits)):.1f} W, "
        f"static {demand_score.pool_watts(rack.trace, budget) / len(rack.trace.columns):.1f} W",
        *alarms[:3],
        sep="\n  ",
        flush=True,
    )


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.driver_load", description=__doc__
    )
    parts = parser.add_subparsers(dest="part", required=True)
    parts.add_parser("cost").add_argument("--seconds", type=float, default=60)
    defects = parts.add_parser("defects")
    defects.add_argument("folder", type=Path, help="the demand traces")
    defects.add_argument("--only", nargs="+", choices=DEFECTS, default=list(DEFECTS))
    options = parser.parse_args()
    for defect in getattr(options, "only", [None]):
        with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
            if defect is None:
                measure_cost(Path(name), stack, options.seconds)
            else:
                measure_defect(Path(name), stack, options.folder, defect)


if __name__ == "__main__":
    main()

"""`python -m tests.benchmarks.training`: synchronous training under a budget, against static caps.

Replays each case with and without telling esnode which nodes run one job, without and with a peak.
With `--agents`, real agents run each case's one job under Slurm instead, and the first node has a
slow disk.
"""

import argparse
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean

from esnode.drivers.simulated.sensors import REALISTIC
from simulations.driver import run_all
from simulations.power.runs import PEAK_RATIO
from simulations.replay.training import evaluate
from simulations.replay.training.case import read_case
from simulations.replay.training.plant import STEPS, WARM_UP_STEPS
from tests.benchmarks.allocation import NODE_WATTS
from tests.support.harness.third_party.slurm import slurm_cluster
from tests.support.harness.training.training_racks import SLURM_NODES, SlurmTrainingRack

MODES = [(has_gangs, has_peak) for has_peak in (False, True) for has_gangs in (True, False)]


def gains(run):
    """Simulate one training case, and return each job's gain in speed over fixed GPU limits.

    Also return the highest one-minute mean draw. If the budget has a peak, the comparison is with
    tuned caps.
    """
    case, budget, seed, has_gangs, has_peak = run
    peak = round(PEAK_RATIO * budget) if has_peak else None
    result, _ = evaluate(case, budget, peak, seed, sensors=REALISTIC, has_gangs=has_gangs)
    assert result["highest_limits_watts"] <= result["allowed_limits_watts"]
    static = result["tuned_static_jobs_percent" if has_peak else "static_jobs_percent"]
    jobs = [speed - static[job] for job, speed in result["jobs_percent"].items()]
    return jobs, result["highest_minute_ratio"]


def compare_replays(files, ratio, seed, jobs):
    print("| Case | Declared | Not declared | Peak, declared | Peak, not declared |")
    full, minute = [], 0.0
    for file in files:
        case = read_case(file)
        runs = [(case, round(ratio * NODE_WATTS * case.nodes), seed, *mode) for mode in MODES]
        row, minutes = zip(*run_all(gains, runs, jobs), strict=True)
        cells = (", ".join(f"{gain:+.1f}" for gain in cell) for cell in row)
        print(f"| `{file.stem}` | {' | '.join(cells)} |", flush=True)
        minute = max(minute, *minutes)
        if sum(len(job.nodes) for job in case.jobs) == case.nodes:
            full.append(list(map(fmean, row)))
    means = (f"{fmean(column):+.1f}" for column in zip(*full, strict=True))
    print(f"| Mean of the full racks | {' | '.join(means)} |\nhighest minute: {minute:.1%}")


def run_agents(file, ratio):
    with slurm_cluster(nodes=SLURM_NODES, gpus=8) as slurm, ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        rack = SlurmTrainingRack(slurm, folder, stack, read_case(file))
        rack.form()
        rack.set_budget(round(ratio * NODE_WATTS * len(SLURM_NODES)))
        rack.start_job()
        rack.wait_for_steps(STEPS)
        for label, first in (("after the warm-up", WARM_UP_STEPS), ("from the start", 0)):
            ours, static = rack.speeds_percent(rack.limits[first:STEPS])
            print(f"{file.stem}, {label}: {ours:.1f} against {static:.1f} under static caps")
        print(f"highest limits: {max(map(sum, rack.limits))} of {rack.allowed_limits_watts:.0f} W")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", type=Path, nargs="+", metavar="CASE.json")
    parser.add_argument("--budget-ratio", type=float, default=0.7)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--agents", action="store_true")
    options = parser.parse_args()
    if options.agents:
        for file in options.cases:
            run_agents(file, options.budget_ratio)
    else:
        compare_replays(options.cases, options.budget_ratio, options.seed, options.jobs)


if __name__ == "__main__":
    main()

"""`python -m tests.benchmarks.allocation`: the work done under a budget, compared with fixed
limits.

It simulates every recording of GPU demand in a folder at four budgets, without and with a peak.

`--agents` runs real agents on the named recordings, and compares them with the simulation.
`--meters` compares several realistic meters with an ideal one. `--sources` compares racks that have
node meters, only a rack PDU, or no meter.
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean

from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.sensors import REALISTIC, parse_sensors
from esnode.model.speed_curves import MEASURED
from simulations.driver import run_all
from simulations.power.runs import PEAK_RATIO
from simulations.power.trace_pdu import METERS as SOURCES
from simulations.power.trace_rack import node_watts
from simulations.replay import demand, demand_score
from tests.support.harness.power.nvml_racks import NvmlRack
from tests.support.harness.power.trace_racks import TraceRack

NODE_WATTS = 8914
BUDGET_RATIOS = (0.6, 0.7, 0.8, 0.9)
KEYS = ("static_work_percent", "work_percent", "clairvoyant_work_percent")
METERS = ("mean=5,lag=2", "mean=10,lag=2", "mean=60", "noise=0.17", "realistic")
METERS_RATIO, CUT_RATIO = 0.7, 0.25


def replay(case):
    file, ratio = case
    trace = read_demand_trace(file)
    budget = round(ratio * NODE_WATTS * len(trace.nodes))
    (strict, strict_limits), (peak, peak_limits) = (
        demand.evaluate(trace, budget, one, sensors=REALISTIC)
        for one in (None, int(PEAK_RATIO * budget))
    )
    static = list(demand_score.static_limits(trace, budget))
    methods = (
        static,
        strict_limits,
        list(demand_score.tuned_static_limits(trace, budget)),
        peak_limits,
    )
    print(f"{file.name} {ratio:.0%}: {strict['work_percent']:.1f}", file=sys.stderr, flush=True)
    works = [strict[key] for key in KEYS]
    return (
        *works,
        peak["tuned_static_work_percent"],
        peak["work_percent"],
        peak["highest_minute_ratio"],
        {
            name: [demand_score.work_percent(trace, limits, curve) for limits in methods]
            for name, curve in MEASURED.items()
        },
        list(job_speeds(trace, methods)),
    )


def job_speeds(trace, methods):
    """Yield each job's speed on the H100 curve, under the limits of each method."""
    speeds = [demand_score.jobs_percent(trace, limits) for limits in methods]
    for job in speeds[0]:
        yield [by_job[job] for by_job in speeds]


def replay_trade(case):
    file, mode = case
    trace = read_demand_trace(file)
    budget = round(METERS_RATIO * NODE_WATTS * len(trace.nodes))
    tuned_watts = next(iter(demand_score.tuned_static_limits(trace, budget)))[0]
    peaks = {
        "peak": int(PEAK_RATIO * budget),
        "equal worst case": round(len(trace.nodes) * node_watts(8, tuned_watts) / 0.97),
    }
    has_reserve = mode != "strict, no reserve"
    return demand.evaluate(
        trace, budget, peaks.get(mode), sensors=REALISTIC, has_reserve=has_reserve
    )[0]


def compare_trades(files, jobs):
    print("| Mode | Work | Gain | Jobs over 1 point slower | Worst job | Limit writes |")
    for mode in ("strict", "strict, no reserve", "peak", "equal worst case"):
        results = list(run_all(replay_trade, [(file, mode) for file in files], jobs))
        work = fmean(result["work_percent"] for result in results)
        static = fmean(result[f"{result['jobs_baseline']}_work_percent"] for result in results)
        gains = [gain for result in results for gain in result["jobs_gain_points"].values()]
        writes = sum(result["limit_writes"] for result in results)
        print(
            f"| {mode} | {work:.1f} | {work - static:+.1f} | {sum(gain < -1 for gain in gains)} of "
            f"{len(gains)} | {min(gains):+.1f} | {writes:,} |",
            flush=True,
        )


def replay_source(case):
    file, meters, peak_ratio = case
    trace = read_demand_trace(file)
    budget = round(METERS_RATIO * NODE_WATTS * len(trace.nodes))
    peak = int(peak_ratio * budget) if peak_ratio else None
    result, _ = demand.evaluate(trace, budget, peak, sensors=REALISTIC, meters=meters)
    print(f"{file.name} {meters}: {result['work_percent']:.1f}", file=sys.stderr, flush=True)
    return result


def compare_sources(files, sources, peak_ratio, jobs):
    strict = list(run_all(replay_source, [(file, "none", 0) for file in files], jobs))
    print(f"strict, without a meter: {fmean(result['work_percent'] for result in strict):.1f}")
    print("| Meters | Work | Tuned | Worst trace | Worst job | Against strict | Highest minute |")
    for meters in sources:
        results = list(run_all(replay_source, [(file, meters, peak_ratio) for file in files], jobs))
        works = [result["work_percent"] for result in results]
        tuned = [result["tuned_static_work_percent"] for result in results]
        worst_trace = min(ours - theirs for ours, theirs in zip(works, tuned, strict=True))
        worst_job = min(result["worst_job_gain_points"] for result in results)
        against_strict = min(
            speed - before["jobs_percent"][job]
            for result, before in zip(results, strict, strict=True)
            for job, speed in result["jobs_percent"].items()
        )
        minute = max(result["highest_minute_ratio"] for result in results)
        print(
            f"| {meters} | {fmean(works):.1f} | {fmean(tuned):.1f} | {worst_trace:+.1f} | "
            f"{worst_job:+.1f} | {against_strict:+.1f} | {minute:.1%} |",
            flush=True,
        )


def compare_curves(results):
    print("| Curve | Strict, against static | Peak, against tuned | Strict, against tuned |")
    for name in MEASURED:
        static, strict, tuned, peak = map(
            fmean, zip(*(one[6][name] for one in results), strict=True)
        )
        gains = (f"{one - 1:+.1%}" for one in (strict / static, peak / tuned, strict / tuned))
        print(f"| {name} | {' | '.join(gains)} |")
    for label, base in (("strict", 0), ("peak", 2)):
        losses = [job[base] - job[base + 1] for one in results for job in one[7]]
        slower = (sum(loss > points for loss in losses) for points in (1, 5))
        print(f"{label}: of {len(losses)} jobs, over 1 and 5 points slower:", *slower)
        print(f"{label}: the worst job loses {max(losses):.1f} points")


def compare_replays(files, jobs):
    cases = [(file, ratio) for file in files for ratio in BUDGET_RATIOS]
    results = dict(zip(cases, run_all(replay, cases, jobs), strict=True))
    groups = {f"{ratio:.0%}": [(file, ratio) for file in files] for ratio in BUDGET_RATIOS}
    groups |= {
        file.name.partition(".")[0]: [(file, one) for one in BUDGET_RATIOS] for file in files
    }
    print("| | Static caps | esnode | Clairvoyant | Tuned caps | esnode with a peak |")
    for name, group in (groups | {"Mean": cases}).items():
        means = [fmean(results[case][column] for case in group) for column in range(5)]
        print(f"| {name} | {' | '.join(f'{mean:.1f}' for mean in means)} |")
    print(f"share of the clairvoyant gain: {(means[1] - means[0]) / (means[2] - means[0]):.0%}")
    for label, base, ours in (("static", 0, 1), ("tuned caps, with a peak", 3, 4)):
        gains = {case: one[ours] - one[base] for case, one in results.items()}
        file, ratio = min(gains, key=gains.get)
        print(f"worst against {label}: {gains[file, ratio]:+.1f} ({file.name}, {ratio:.0%})")
    print(
        f"highest minute with a peak: {max(one[5] for one in results.values()):.1%} of the budget"
    )
    compare_curves(results.values())


def replay_behind(case):
    file, meter, mode = case
    trace = read_demand_trace(file)
    budget = round(METERS_RATIO * NODE_WATTS * len(trace.nodes))
    result, _ = demand.evaluate(
        trace,
        budget,
        None if mode == "strict" else int(PEAK_RATIO * budget),
        sensors=parse_sensors(meter),
        mean_limit_watts=int((1 - CUT_RATIO) * budget) if mode == "cut" else None,
    )
    print(f"{file.name} {meter} {mode}: {result['work_percent']:.1f}", file=sys.stderr, flush=True)
    return result


def compare_meters(files, meters, jobs):
    cases = [
        (file, meter, mode)
        for meter in ("ideal", *meters)
        for mode in ("strict", "peak")
        for file in files
    ]
    cases += [(file, "realistic", "cut") for file in files]
    results = dict(zip(cases, run_all(replay_behind, cases, jobs), strict=True))
    print("| Meter | Strict: mean loss | Worst | Peak: mean loss | Worst | Highest minute |")
    for meter in meters:
        cells = []
        for mode in ("strict", "peak"):
            losses = [
                results[file, "ideal", mode]["work_percent"]
                - results[file, meter, mode]["work_percent"]
                for file in files
            ]
            cells += [f"{fmean(losses):.1f}", f"{max(losses):.1f}"]
        minute = max(results[file, meter, "peak"]["highest_minute_ratio"] for file in files)
        print(f"| {meter} | {' | '.join(cells)} | {minute:.1%} |")
    cuts = [results[file, "realistic", "cut"] for file in files]
    gains = [one["work_percent"] - one["tuned_static_work_percent"] for one in cuts]
    print(
        f"a {CUT_RATIO:.0%} cut of the mean, against tuned caps: mean {fmean(gains):+.1f}, "
        f"worst {min(gains):+.1f}; highest minute "
        f"{max(one['highest_minute_ratio'] for one in cuts):.1%} of the limit"
    )


def compare_agents(file, ratio, *, has_peak, has_faults):
    """Play a trace on real agents. Runs with faults use the simulated machine, and others NVML."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        rack = (TraceRack if has_faults else NvmlRack)(Path(folder), stack, file)
        budget = round(ratio * NODE_WATTS * len(rack.names))
        peak = int(PEAK_RATIO * budget) if has_peak else None
        rack.form()
        rack.set_budget(budget, peak)
        if has_faults:
            rack.start_trace()
            rack.inject_faults()
            played, is_held = rack.finish_trace(), not rack.check_budget().violation_count
        else:
            played = rack.play()
            pool = demand_score.pool_watts(rack.trace, peak or budget)
            is_held = max(map(sum, played.limits)) <= pool and played.states == {"enforcing"}
    replayed, _ = demand.evaluate(rack.trace, budget, peak, sensors=REALISTIC)
    print(
        f"{file.name}: agents {demand_score.work_percent(rack.trace, played.limits):.1f}, replay "
        f"{replayed['work_percent']:.1f}, static {replayed['static_work_percent']:.1f}; highest "
        f"minute {played.highest_minute_watts / budget:.1%} of the budget; caps "
        f"{'within' if is_held else 'NOT within'} their bound",
        flush=True,
    )
    return is_held and played.highest_minute_watts <= budget


def main():
    parser = argparse.ArgumentParser(
        prog="python -m tests.benchmarks.allocation", description=__doc__
    )
    parser.add_argument("folder", type=Path, help="demand traces, as *.csv or *.csv.gz")
    parser.add_argument("--jobs", type=int, default=1, help="processes for the replays (1)")
    parser.add_argument("--agents", nargs="+", metavar="TRACE", help="play these on real agents")
    parser.add_argument("--meters", nargs="*", metavar="SPEC", help="compare these, or five usual")
    parser.add_argument("--sources", nargs="*", choices=SOURCES, help="compare these, or all")
    parser.add_argument("--peak-ratio", type=float, default=PEAK_RATIO, help="for --sources (1.25)")
    parser.add_argument("--trades", action="store_true", help="the gain and who pays, by mode")
    parser.add_argument("--budget-ratio", type=float, default=0.7, help="for --agents (0.7)")
    parser.add_argument("--peak", action="store_true", help="for --agents: add a peak")
    parser.add_argument("--faults", action="store_true", help="kill an agent and lose a meter")
    options = parser.parse_args()
    files = {file.name.partition(".")[0]: file for file in sorted(options.folder.glob("*.csv*"))}
    if not files or set(options.agents or ()) - set(files):
        parser.error(f"{options.folder} has these traces: {', '.join(files) or 'none'}")
    if options.trades:
        compare_trades(list(files.values()), options.jobs)
        return 0
    if options.sources is not None:
        sources = options.sources or SOURCES
        compare_sources(list(files.values()), sources, options.peak_ratio, options.jobs)
        return 0
    if options.meters is not None:
        compare_meters(list(files.values()), options.meters or METERS, options.jobs)
        return 0
    if not options.agents:
        compare_replays(list(files.values()), options.jobs)
        return 0
    held = [
        compare_agents(
            files[name], options.budget_ratio, has_peak=options.peak, has_faults=options.faults
        )
        for name in options.agents
    ]
    return 0 if all(held) else 1


if __name__ == "__main__":
    sys.exit(main())

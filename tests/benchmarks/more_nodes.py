"""`python -m tests.benchmarks.more_nodes [DEMAND:NODES...]`: esnode against fixed GPU limits.

Each case compares esnode with the best fixed limit at the same number of nodes. DEMAND is a trace
file, `idle`, `pauses`, `day`, `short`, `near` or `wave-LOW-OFF-ON`, in which all GPUs draw LOW
watts for OFF seconds, and then work for ON seconds. NODES is a number, or several with commas. It
sets the budget: with 100 nodes, the budget covers the metered draw with all GPUs busy, and with 200
it covers half of that.

Without cases, this searches for the nodes that fit at a 2% slowdown, for each method and pattern.
64 jobs run in a row of four racks.
"""

import argparse
import re
import sys
from bisect import bisect_left
from itertools import repeat
from math import sqrt
from pathlib import Path
from typing import NamedTuple

from cluster.base.structs import replace
from cluster.power.units import PowerDomainId
from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.sensors import REALISTIC
from esnode.model.speed_curves import DEFAULT
from simulations.driver import run_all
from simulations.power.runs import PEAK_RATIO
from simulations.power.site_operator import Domain, rack_domain, rack_name
from simulations.power.trace_node import inlet_watts
from simulations.replay import demand, demand_score, site
from simulations.replay.generated_demand import JOB_COUNTS, LEVEL_SECONDS, generate_demand
from simulations.replay.site_file import SiteLayout
from tests.benchmarks import bursts, short_jobs
from tests.benchmarks.fixed_limits import best_fixed_limit, fixed_limit_budget
from tests.benchmarks.scoring import IDLE_WATTS, scores, slowdown_percent, tally_work

SLOWDOWN_POINTS = 2.0
TOLERANCE_POINTS = 0.1
REPLAYS_MAX = 6
USABLE_RATIO = 0.97
ROW_JOBS, ROW_RACKS, RACK_NODES = 64, 4, 4
GENERATED_SECONDS = 1200
RACK_RATIO = 1.25
"""A rack's budget, as a multiple of an equal share of its row's budget."""
LOSS_POINTS = 1.0
"""A job counts as losing if it is this many points slower than with the best fixed limit."""
DIP_SECONDS = 15
WAVE = re.compile(r"wave-(\d+)-(\d+)-([1-9]\d*)")


def budget_for(trace, nodes):
    """Return the power budget for the trace's GPUs at a given degree of oversubscription.

    `nodes` is the number of nodes on a supply that could carry 100 nodes at full power.
    """
    gpus = len(trace.columns)
    return round(inlet_watts(700 * gpus, gpus) / USABLE_RATIO * 100 / nodes)


def fixed_budgets(trace):
    """Return the budgets that two kinds of fixed GPU limit need for the target slowdown, and their
    scores.

    Both use the same limit. Tuned caps keep their budget under any load. The second kind lets
    bursts use the peak, and keeps its smaller budget only for this known demand.
    """
    gpus = len(trace.columns)
    candidates = range(200, 701)

    def work_percent(watts):
        return demand_score.work_percent(trace, [[watts] * gpus] * len(trace.rows))

    watts = candidates[bisect_left(candidates, 100 - SLOWDOWN_POINTS, key=work_percent)]
    tuned = inlet_watts(watts * gpus, gpus) / USABLE_RATIO
    return tuned, fixed_limit_budget(trace, watts), scores(trace, repeat([watts] * gpus))


def replay(trace, budget, seed, has_peak):
    """Replay the trace under a budget, and return the result and the GPU limits.

    A trace with too many nodes for one rack runs in a row.
    """

    def bounds(watts):
        return round(watts), int(PEAK_RATIO * watts) if has_peak else None

    names = list(trace.nodes)
    if len(names) <= RACK_NODES:
        return demand.evaluate(trace, *bounds(budget), seed, sensors=REALISTIC)
    nodes = {
        rack_name(rack): names[rack * RACK_NODES : (rack + 1) * RACK_NODES]
        for rack in range(ROW_RACKS)
    }
    domains = {rack: rack_domain(rack, *bounds(RACK_RATIO * budget / ROW_RACKS)) for rack in nodes}
    domains["row"] = Domain(PowerDomainId("row:a"), tuple(nodes), *bounds(budget))
    return site.evaluate(trace, SiteLayout(domains, nodes), seed, sensors=REALISTIC)


def search(trace, budget, uncapped_watts, seed, has_peak):
    """Search for the budget that gives the target slowdown, and return the last replay.

    This is a secant search, and the slowdown is about quadratic in the budget.
    """
    last_budget = uncapped_watts
    last_root = 0.0
    for replays_count in range(1, REPLAYS_MAX + 1):
        result, limits = replay(trace, budget, seed, has_peak)
        slowdown = max(0.0, 100 - result["work_percent"])
        nodes = 100 * uncapped_watts / budget
        print(f"{nodes:.1f} nodes: {slowdown:.2f}% slower", file=sys.stderr, flush=True)
        root = sqrt(slowdown)
        is_found = abs(slowdown - SLOWDOWN_POINTS) <= TOLERANCE_POINTS
        if is_found or root == last_root or replays_count == REPLAYS_MAX:
            break
        step = (sqrt(SLOWDOWN_POINTS) - root) * (budget - last_budget) / (root - last_root)
        last_budget = budget
        last_root = root
        budget = max(round(budget + step), demand.lowest_budget_watts(trace, len(trace.nodes)))
    return budget, result, limits


def is_generated(kind):
    return kind in (*LEVEL_SECONDS, "short", "near") or bool(WAVE.fullmatch(kind))


def make_trace(kind, seed, jobs=16):
    """Return the demand of a generated pattern, of short jobs, or of a trace file."""
    if kind == "short":
        return short_jobs.generate_trace(seed)
    if kind == "near":
        return bursts.near_budget(seed)
    if wave := WAVE.fullmatch(kind):
        return bursts.wave(*map(int, wave.groups()), seed)
    if kind not in LEVEL_SECONDS:
        return read_demand_trace(Path(kind))
    nodes_max = ROW_RACKS * RACK_NODES if jobs == ROW_JOBS else RACK_NODES
    return generate_demand(jobs, kind, seed, nodes_max=nodes_max, seconds=GENERATED_SECONDS)


def name_of(kind):
    return Path(kind).name.partition(".")[0]


def table_row(case):
    jobs, pattern, seed, has_peak, first_nodes = case
    trace = make_trace(pattern, seed, jobs)
    uncapped_watts = budget_for(trace, 100)
    tuned_watts, fixed_watts, (_, fixed_busiest, fixed_worst) = fixed_budgets(trace)
    first_watts = round((0.83 if has_peak and jobs > 1 else 1) * tuned_watts)
    if first_nodes:
        first_watts = round(100 * uncapped_watts / first_nodes)
    watts, result, limits = search(trace, first_watts, uncapped_watts, seed, has_peak)
    mean, busiest, worst = scores(trace, limits)
    cells = (
        f"{len({column.job for column in trace.columns})} | `{name_of(pattern)}`",
        *(f"{100 * uncapped_watts / budget:.0f}" for budget in (tuned_watts, fixed_watts, watts)),
        f"{mean:.1f}%",
        f"{busiest:.1f}% ({fixed_busiest:.1f}%)",
        f"{worst:.1f}% ({fixed_worst:.1f}%)",
        f"{result['highest_minute_ratio']:.1%}",
    )
    return f"| {' | '.join(cells)} |"


class Comparison(NamedTuple):
    """esnode and the best fixed limit at one number of nodes. Slowdowns are in percent."""

    demand: str
    nodes: float
    seed: int
    fixed_watts: float
    mean: float
    fixed_mean: float
    worst: float
    fixed_worst: float
    behind_points: list[float]
    """The percentage points by which each job is slower than the same job with the fixed limit."""
    highest_minute_ratio: float
    dip_points: float | None


def dip_points(trace, limits, budget):
    """Return how much less work esnode allows than tuned caps in its worst 15 s, in percentage
    points.
    """
    tuned = next(iter(demand_score.tuned_static_limits(trace, budget)))
    length = round(DIP_SECONDS / trace.step_seconds)
    first = round(demand_score.WARM_UP_SECONDS / trace.step_seconds)
    dips = []
    for start in range(first, len(limits) - length, max(1, round(1 / trace.step_seconds))):
        rows = slice(start, start + length)
        part = replace(trace, seconds=trace.seconds[rows], rows=trace.rows[rows])
        if any(max(row) > IDLE_WATTS for row in part.rows):
            ours, theirs = (tally_work(part, each) for each in (limits[rows], repeat(tuned)))
            dips.append(100 * (theirs.speed_ratio(DEFAULT) - ours.speed_ratio(DEFAULT)))
    return max(dips)


def compare(case):
    kind, nodes, seed = case
    trace = make_trace(kind, seed)
    budget = budget_for(trace, nodes)
    result, limits = replay(trace, budget, seed, has_peak=True)
    fixed_watts = best_fixed_limit(trace, budget)
    ours = tally_work(trace, limits)
    fixed = tally_work(trace, repeat([fixed_watts] * len(trace.columns)))
    speeds, fixed_speeds = ours.whole_job_speed_ratios, fixed.whole_job_speed_ratios
    return Comparison(
        demand=name_of(kind),
        nodes=nodes,
        seed=seed,
        fixed_watts=fixed_watts,
        mean=slowdown_percent(ours.speed_ratio(DEFAULT)),
        fixed_mean=slowdown_percent(fixed.speed_ratio(DEFAULT)),
        worst=slowdown_percent(min(speeds.values())),
        fixed_worst=slowdown_percent(min(fixed_speeds.values())),
        behind_points=[100 * (speed - speeds[job]) for job, speed in fixed_speeds.items()],
        highest_minute_ratio=result["highest_minute_ratio"],
        dip_points=dip_points(trace, limits, budget) if WAVE.fullmatch(kind) else None,
    )


def comparison_row(row):
    jobs = len(row.behind_points)
    losing = sum(points > LOSS_POINTS for points in row.behind_points)
    cells = (
        f"`{row.demand}` | {row.nodes:g} | {row.seed} | {row.fixed_watts:.0f} W",
        f"{row.mean:.1f}% ({row.fixed_mean:.1f}%)",
        f"{row.worst:.1f}% ({row.fixed_worst:.1f}%)",
        f"{losing / jobs:.0%} ({losing} of {jobs})",
        f"{max(row.behind_points):+.1f}",
        f"{row.highest_minute_ratio:.1%}",
        "" if row.dip_points is None else f"{row.dip_points:+.1f}",
    )
    return f"| {' | '.join(cells)} |"


def print_comparisons(options):
    cases = [
        (kind, nodes, seed)
        for kind, counts in options.cases
        for nodes in counts
        for seed in options.seeds
    ]
    print(
        "| Demand | Nodes | Seed | Fixed limit | Mean slowdown (fixed) | Worst job (fixed) "
        "| Jobs over a point behind | Furthest behind, in points | Highest minute "
        "| A wave's worst 15 s, behind tuned caps |"
    )
    comparisons = []
    for comparison in run_all(compare, cases, options.jobs):
        print(comparison_row(comparison), flush=True)
        comparisons.append(comparison)
    return comparisons


def print_searches(options):
    cases = [
        (jobs, pattern, seed, not options.strict, options.start)
        for jobs in options.loads
        for pattern in options.patterns
        for seed in options.seeds
    ]
    print(
        "| Jobs | Pattern | Tuned caps | Fixed limits with the peak | esnode | Mean slowdown "
        "| Busiest period (fixed) | Worst job (fixed) | Highest minute |"
    )
    for row in run_all(table_row, cases, options.jobs):
        print(row, flush=True)


def demand_and_nodes(text):
    kind, _, counts = text.rpartition(":")
    if not (is_generated(kind) or Path(kind).is_file()):
        raise argparse.ArgumentTypeError(f"{text} is not PATTERN:NODES or FILE:NODES; see --help")
    return kind, [float(count) for count in counts.split(",")]


def seed_list(text):
    return [int(seed) for seed in text.split(",")]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    option = parser.add_argument
    option("cases", nargs="*", type=demand_and_nodes, metavar="DEMAND:NODES")
    option("--seeds", type=seed_list, default="1", help="of sensors and generated demand: 1,2,3")
    option("--picture", type=Path, metavar="SVG", help="draw the cases; needs the figures extra")
    option("--jobs", type=int, default=1, help="processes for the replays (1)")
    option = parser.add_argument_group("the search, without cases").add_argument
    option("--loads", type=int, nargs="+", choices=(*JOB_COUNTS, ROW_JOBS), default=(16,))
    option("--patterns", nargs="+", default=(*LEVEL_SECONDS, "short"), help="or trace files")
    option("--strict", action="store_true", help="allow no peak")
    option("--start", type=float, metavar="NODES", help="begin each search with this result")
    options = parser.parse_args()
    if options.cases and options.strict:
        parser.error("--strict applies only to the search; every case has a peak")
    if options.picture and not options.cases:
        parser.error("--picture needs cases, such as idle:120,135,150")
    if options.picture:
        # Import before the replays, so that a missing library wastes none of them.
        from tests.benchmarks.slowdown_picture import draw

        draw(print_comparisons(options), options.picture)
    elif options.cases:
        print_comparisons(options)
    else:
        print_searches(options)


if __name__ == "__main__":
    main()

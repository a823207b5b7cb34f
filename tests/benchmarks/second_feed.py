"""`python -m tests.benchmarks.second_feed`: how many nodes fit a rack that uses both power feeds.

Each row of the table simulates a workload twice: once with both feeds, and once with a feed that
fails midway. The number of nodes sets the load: one feed could carry 100 nodes continuously without
caps. After a failure, the agents switch to esnode's lower budget for one feed, with the delay that
they need to notice it.
"""

import argparse
from itertools import repeat
from pathlib import Path

from cluster.base.structs import replace
from cluster.power.feeds import BREAKER_RATIO
from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.sensors import REALISTIC
from esnode.power.report.fallback import fallback_limits
from esnode.power.wiring.ratings import Rating, raised_rating
from esnode.power.wiring.second_feed import rating_fallback
from simulations.driver import run_all
from simulations.power.trace_node import inlet_watts
from simulations.power.trace_rack import TraceRack
from simulations.replay.generated_demand import generate_demand
from tests.benchmarks.fixed_limits import best_fixed_limit
from tests.benchmarks.more_nodes import USABLE_RATIO
from tests.benchmarks.scoring import scores

FORMS = {"ordinary": "unused", "within-rating": "within the rating", "overload": "brief overload"}
"""The label in the printed table for each way of using the second feed, by its
command-line value.
"""
NOTICE_SECONDS = 3.0
"""The delay from a feed's loss until the agents lower their budget.

It covers one poll of the meter, gossip, and one cycle of power control.
"""
SETTLED_SECONDS = 10.0
GENERATED_SECONDS = 1200
LOSS_COUNT = 3
"""The number of replays with a lost feed. Each loses it at a different moment of high draw."""


def read_trace(name, seed):
    if name in ("day", "pauses"):
        return generate_demand(16, name, seed, seconds=GENERATED_SECONDS)
    return read_demand_trace(Path(name))


def bounds_of(form, rating):
    """Return the rack's budget and peak while both feeds work, for this way of using the second
    feed.
    """
    if form == "ordinary":
        return rating
    budget_watts, peak_watts = raised_rating(rating)
    return budget_watts, peak_watts if form == "overload" else None


class TwoFeedRack(TraceRack):
    """A simulated rack that is configured from the start with a lower budget for a lost power feed.

    Its agents can therefore end an overload quickly.
    """

    def __init__(self, fallback, *arguments, **options):
        self._fallback = fallback
        super().__init__(*arguments, **options)

    def _make_operator(self, *arguments):
        operator = super()._make_operator(*arguments)
        configs = operator.domain_configs
        operator.domain_configs = lambda *known: {
            key: replace(config, fallback=self._fallback) for key, config in configs(*known).items()
        }
        return operator


def replay(trace, form, rating, seed, lost_seconds=None):
    budget_watts, peak_watts = bounds_of(form, rating)
    fallback = rating_fallback(rating, ("a", "b"))
    rack = TwoFeedRack(
        fallback, trace, budget_watts, peak_watts=peak_watts, seed=seed, sensors=REALISTIC
    )

    def fall_back():
        ((domain_id, config),) = rack.operator.domain_configs(rack.operator.count).items()
        for node in rack.nodes.values():
            node.receive_limits(fallback_limits(config, {domain_id: ("lost", 0)}))

    if lost_seconds is not None:
        rack.at(lost_seconds + NOTICE_SECONDS, fall_back)
    return rack.play()


def draws_of(trace, limits):
    """Return the rack's draw in watts for each row of the trace, under these GPU limits."""
    gpus = len(trace.columns)
    pairs = zip(trace.rows, limits, strict=False)
    return [
        inlet_watts(sum(map(min, wanted, limit, strict=False)), gpus) for wanted, limit in pairs
    ]


def highest_minute(draws, step_seconds):
    count = round(60 / step_seconds)
    total = highest = sum(draws[:count])
    for old, new in zip(draws, draws[count:], strict=False):
        total += new - old
        highest = max(highest, total)
    return highest / count


def worst_moments(draws, step_seconds):
    """Return the rows of the trace with the highest draws.

    They are at least a minute apart, and at least two minutes before the end.
    """
    minute = round(60 / step_seconds)
    rows = sorted(range(minute, len(draws) - 2 * minute), key=lambda row: -draws[row])
    chosen = []
    for row in rows:
        if len(chosen) < LOSS_COUNT and all(abs(row - other) >= minute for other in chosen):
            chosen.append(row)
    return chosen


def after_loss(trace, form, rating, seed, row):
    """Replay the loss of a feed at this row of the trace.

    Return the slowdown, the highest draw, the time above the feed's rating, and the draw once it
    has settled.
    """
    step_seconds = trace.seconds[1] - trace.seconds[0]
    limits = replay(trace, form, rating, seed, trace.seconds[row] - trace.seconds[0])[row:]
    rest = replace(trace, seconds=trace.seconds[row:], rows=trace.rows[row:])
    draws = draws_of(rest, limits)
    settled = draws[round(SETTLED_SECONDS / step_seconds) :]
    slowdown, _, _ = scores(rest, limits)
    return (
        slowdown,
        max(draws) / rating.full_watts,
        step_seconds * sum(watts > rating.full_watts for watts in draws),
        highest_minute(settled, step_seconds) / rating.continuous_watts,
    )


def table_row(case):
    name, form, nodes, seed = case
    trace = read_trace(name, seed)
    gpus = len(trace.columns)
    continuous_watts = round(inlet_watts(700 * gpus, gpus) / USABLE_RATIO * 100 / nodes)
    rating = Rating(continuous_watts, int(BREAKER_RATIO * continuous_watts))
    limits = replay(trace, form, rating, seed)
    mean, _, worst = scores(trace, limits)
    # Fixed limits cannot react to a lost feed, so they must be safe on one.
    fixed_watts = best_fixed_limit(trace, continuous_watts)
    fixed_mean, _, fixed_worst = scores(trace, repeat([fixed_watts] * gpus))
    cells = [
        f"`{Path(name).name.partition('.')[0]}` | {FORMS[form]} | {nodes}",
        f"{mean:.1f}% ({fixed_mean:.1f}%)",
        f"{worst:.1f}% ({fixed_worst:.1f}%)",
    ]
    step_seconds = trace.seconds[1] - trace.seconds[0]
    draws = draws_of(trace, limits)
    if form == "ordinary":  # a lost feed changes nothing
        minute_ratio = highest_minute(draws, step_seconds) / rating.continuous_watts
        losses = [(mean, max(draws) / rating.full_watts, 0.0, minute_ratio)]
    else:
        rows = worst_moments(draws, step_seconds)
        losses = [after_loss(trace, form, rating, seed, row) for row in rows]
    slowdown, highest_ratio, seconds, minute_ratio = map(max, zip(*losses, strict=True))
    cells += (f"{slowdown:.1f}%", f"{highest_ratio:.0%}", f"{seconds:g} s", f"{minute_ratio:.0%}")
    return f"| {' | '.join(cells)} |"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    option = parser.add_argument
    option("demand", help="a demand file, or `day` or `pauses` for 16 generated jobs")
    for form in FORMS:
        option(f"--{form}", dest=form, type=int, nargs="+", default=(), metavar="NODES")
    option("--seed", type=int, default=1)
    option("--jobs", type=int, default=1, help="processes for the replays (1)")
    options = parser.parse_args()
    cases = [
        (options.demand, form, nodes, options.seed)
        for form in FORMS
        for nodes in getattr(options, form)
    ]
    if not cases:
        parser.error("give node counts, such as --ordinary 112 --within-rating 128 --overload 140")
    print(
        "| Demand | Second feed | Nodes | Slowdown (fixed limits) | Worst job (fixed limits) "
        "| Slowdown on one feed | Highest current | Above the rating for | Highest later minute |"
    )
    for row in run_all(table_row, cases, options.jobs):
        print(row, flush=True)


if __name__ == "__main__":
    main()

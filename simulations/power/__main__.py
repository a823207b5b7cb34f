"""`python -m simulations.power list`, or a scenario, `mistakes`, `explore` or `bench`."""

import argparse
import json
import sys
from collections.abc import Sequence
from itertools import count

from esnode.base.clock import monotonic_seconds
from simulations.driver import (
    OK,
    USAGE,
    VIOLATED,
    Parser,
    Progress,
    emit,
    explore_plans,
)
from simulations.power.explorer import PLANS, STATES_MAX, Explorer
from simulations.power.mutants import MUTANTS
from simulations.power.outcome import SCHEMA, Outcome, Summary
from simulations.power.runner import RunRequest, play_all
from simulations.power.scenarios import SCENARIOS

NODES_MIN = 4
NODES_MAX = 200
_CLUSTER_NODES_MAX = 2000
"""For the one scenario that divides its nodes into racks."""

DESCRIPTION = """\
Run the real power ledger in virtual time with seeded fault injection. After every event, the sum
of hardware power limits is checked against the budget.

  python -m simulations.power list
  python -m simulations.power chaos --seeds 60 --jobs 2
  python -m simulations.power shift --nodes 40 --loss 0 --seeds 40 --json
  python -m simulations.power mistakes --seeds 40
  python -m simulations.power explore --states 100000
  python -m simulations.power bench

The same options reproduce a run exactly.
Exit codes: 0 success, 1 invariant violated (for `mistakes`: a bug went undetected), 2 usage error.
"""
SUMMARIES = {name: scenario.summary for name, scenario in SCENARIOS.items()} | {
    "mistakes": "Inject each known bug and verify that the checker detects it.",
    "explore": "Model-check the ledger over every interleaving of small plans.",
    "bench": "Run the scenarios behind the published power figures.",
}
_BENCH = (
    ("shift", 16, 0.0),
    ("shift", 16, 0.2),
    ("shift", 40, 0.0),
    ("shift", 40, 0.2),
    ("cut", 16, 0.2),
    ("cut-two-dead", 16, 0.2),
    ("retire", 16, 0.2),
    ("retire-absent", 16, 0.2),
    ("partition", 16, 0.2),
    ("emergency", 16, 0.2),
    ("emergency", 40, 0.2),
    ("contrasts", 16, 0.0),
    ("contrasts", 40, 0.2),
    ("chaos", 16, 0.2),
    ("overlap", 16, 0.2),
)
"""Scenario, nodes and loss."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    options = _parser().parse_args(arguments)
    try:
        _check(options)
    except ValueError as error:
        sys.stderr.write(f"simulations.power: {error}\n")
        return USAGE
    match options.what:
        case "list":
            return _list()
        case "mistakes":
            return _mistakes(options)
        case "explore":
            return explore_plans(
                lambda plan: Explorer(PLANS[plan]).explore(options.states), PLANS, options, SCHEMA
            )
        case "bench":
            summaries = [_play(options, what, nodes, loss) for what, nodes, loss in _BENCH]
            return VIOLATED if any(summary.broken for summary in summaries) else OK
        case what:
            return VIOLATED if _play(options, what, options.nodes, options.loss).broken else OK


def _parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="python -m simulations.power",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    names = ("list", *SUMMARIES)
    parser.add_argument("what", choices=names, metavar="WHAT", help=", ".join(names))
    parser.add_argument("--nodes", type=int, default=16, metavar="N", help="node count (16)")
    parser.add_argument("--seed", type=int, default=1, metavar="S", help="first random seed (1)")
    parser.add_argument("--seeds", type=int, default=1, metavar="K", help="number of seeds (1)")
    parser.add_argument(
        "--loss", type=float, default=0.2, metavar="R", help="packet loss ratio (0.2)"
    )
    parser.add_argument("--jobs", type=int, default=1, metavar="J", help="processes (1)")
    parser.add_argument("--mistake", default="", metavar="NAME", help="inject this known bug")
    parser.add_argument("--plan", default="", metavar="NAME", help="model-check only this plan")
    parser.add_argument(
        "--states",
        type=int,
        default=STATES_MAX,
        metavar="N",
        help=f"state limit for `explore` ({STATES_MAX})",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON document per line")
    return parser


def _check(options: argparse.Namespace) -> None:
    nodes_max = _CLUSTER_NODES_MAX if options.what == "limit-immediate" else NODES_MAX
    if not NODES_MIN <= options.nodes <= nodes_max:
        raise ValueError(f"--nodes {options.nodes}: expected {NODES_MIN} to {nodes_max}")
    if not 0.0 <= options.loss <= 0.9:
        raise ValueError(f"--loss {options.loss}: expected 0 to 0.9")
    for name in ("seeds", "jobs", "states"):
        if getattr(options, name) < 1:
            raise ValueError(f"--{name} must be at least 1")
    if options.mistake and options.mistake not in MUTANTS:
        raise ValueError(f"unknown mutant {options.mistake!r}; choose from: {', '.join(MUTANTS)}")
    if options.plan and options.plan not in PLANS:
        raise ValueError(f"unknown plan {options.plan!r}; choose from: {', '.join(PLANS)}")


def _list() -> int:
    width = max(len(name) for name in (*SCENARIOS, *MUTANTS, *PLANS))
    for scenario in SCENARIOS.values():
        sys.stdout.write(f"{scenario.name:<{width}}  {scenario.summary}\n")
    sys.stdout.write("\nmutants, for --mistake:\n")
    for mistake in MUTANTS.values():
        sys.stdout.write(f"{mistake.name:<{width}}  {mistake.summary}\n")
    sys.stdout.write("\nmodel-checking plans, for --plan:\n")
    for plan in PLANS.values():
        sys.stdout.write(f"{plan.name:<{width}}  {plan.summary}\n")
    return OK


def _play(
    options: argparse.Namespace, what: str, nodes: int, loss: float, mistake: str = ""
) -> Summary:
    mistake = mistake or options.mistake
    seeds = range(options.seed, options.seed + options.seeds)
    requests = [
        RunRequest(scenario=what, nodes=nodes, seed=seed, loss_ratio=loss, mistake=mistake)
        for seed in seeds
    ]
    progress = Progress(mistake or what, f"of {len(requests)} seeds")
    done = count(1)

    def print_outcome(outcome: Outcome) -> None:
        progress.show(next(done))
        if options.json:
            progress.clear()
            emit(json.dumps(outcome.document()))

    summary = play_all(
        requests, jobs=options.jobs, wall_seconds=monotonic_seconds, on_outcome=print_outcome
    )
    progress.clear()
    if not mistake or options.mistake:
        text = json.dumps(summary.document()) if options.json else summary.table()
        emit(text)
    return summary


def _mistakes(options: argparse.Namespace) -> int:
    """Run the chaos scenario with each mutant and report whether it was detected."""
    is_each_caught = True
    for mistake in MUTANTS.values():
        summary = _play(options, "chaos", options.nodes, options.loss, mistake.name)
        broken = summary.broken
        is_each_caught = is_each_caught and bool(broken)
        kinds = sorted({violation.promise for run in broken for violation in run.violations})
        excess = max((run.figures.get("excess_watts") or 0 for run in broken), default=0)
        if not options.json:
            sys.stdout.write(
                f"{mistake.name:<26} caught in {len(broken)} of {len(summary.outcomes)} seeds; "
                f"worst excess {excess:.0f} W; {', '.join(kinds) or 'nothing'}\n"
            )
            sys.stdout.flush()
    return OK if is_each_caught else VIOLATED


if __name__ == "__main__":
    sys.exit(main())

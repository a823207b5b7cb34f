"""`python -m simulations.migration storm | mistakes | explore | shortage`."""

import argparse
import json
import sys
import traceback
from collections.abc import Sequence
from dataclasses import asdict
from typing import NoReturn

from esnode.runtime.clock import monotonic_seconds
from simulations.checkers import Violation
from simulations.migration.bounded_model import PLANS, SmallWorld
from simulations.migration.chaos import Hall
from simulations.migration.mutants import MISTAKES
from simulations.migration.node import MovingNode
from simulations.migration.powered import PoweredHall
from simulations.migration.shortage import compare
from simulations.model_checker import Explorer
from simulations.report import SCHEMA, Report

OK, VIOLATED, USAGE = 0, 1, 2
STATES_MAX = 300_000
SHORT_RATIOS = (0.05, 0.15, 0.3, 0.45)

DESCRIPTION = """\
Jobs that are handed from node to node in virtual time: the real protocol and the real journal's
rules under loss, cuts, full disks, drains, heat, and deaths at every write, in a rack whose budget
changes and whose machines trade watts by the real ledger. After every event a witness compares what
machines run and disks say, and the sum of all power limits with the budget.

  python -m simulations.migration storm --seeds 60
  python -m simulations.migration mistakes --seeds 40        each has to be caught
  python -m simulations.migration explore                    every interleaving of small plans
  python -m simulations.migration shortage                   capping alone, and with moves

A run is repeated exactly by its number of nodes and its seed. The exit code is 0 if every promise
was kept (for `mistakes`: if each was caught), 1 if not, 2 for a wrong command line.
"""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Say it in one line."""
        sys.stderr.write(f"simulations.migration: {message}; see --help\n")
        sys.exit(USAGE)


def play(
    nodes: int, seed: int, make: type[MovingNode] = MovingNode, *, has_power: bool = False
) -> Report:
    """One storm, with the watts of its rack or without, which is ten times as fast.

    An error in the code is a violation as well, with its place.
    """
    began = monotonic_seconds()
    hall = PoweredHall(nodes, seed, make=make) if has_power else Hall(nodes, seed, make=make)
    try:
        hall.play()
    except Exception as error:
        frame = traceback.extract_tb(error.__traceback__)[-1]
        place = f"{frame.filename.rpartition('/')[2]}:{frame.lineno}"
        what = f"{type(error).__name__} at {place}: {error}"
        hall.witness.violations.append(Violation(at_seconds=hall.world.now, node="all", what=what))
    return Report(
        scenario="migration",
        nodes=nodes,
        seed=seed,
        violations=tuple(hall.witness.violations),
        violations_total=len(hall.witness.violations),
        trace_digest=hall.world.trace_digest,
        virtual_seconds=hall.world.now,
        wall_seconds=monotonic_seconds() - began,
        figures={**hall.figures, "starts": hall.witness.starts_total, "events": hall.events_total},
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Do what the command line says."""
    options = _parser().parse_args(arguments)
    for name in ("nodes", "seeds", "states"):
        if getattr(options, name) < (2 if name == "nodes" else 1):
            sys.stderr.write(f"simulations.migration: --{name} is too small\n")
            return USAGE
    if options.plan and options.plan not in PLANS:
        known = ", ".join(PLANS)
        sys.stderr.write(f"simulations.migration: no plan {options.plan!r}; there are {known}\n")
        return USAGE
    match options.what:
        case "storm":
            return _storm(options)
        case "mistakes":
            return _mistakes(options)
        case "explore":
            return _explore(options)
        case _:
            return _shortage(options)


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="python -m simulations.migration",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    names = ("storm", "mistakes", "explore", "shortage")
    parser.add_argument("what", choices=names, metavar="WHAT", help=", ".join(names))
    parser.add_argument("--nodes", type=int, default=6, metavar="N", help="how many (6)")
    parser.add_argument("--seed", type=int, default=1, metavar="S", help="which chance (1)")
    parser.add_argument("--seeds", type=int, default=1, metavar="K", help="so many, from S on (1)")
    parser.add_argument("--plan", default="", metavar="NAME", help="explore this one only")
    parser.add_argument(
        "--states", type=int, default=STATES_MAX, metavar="N", help=f"so many ({STATES_MAX})"
    )
    parser.add_argument("--json", action="store_true", help="one document a line, for programs")
    return parser


def _storm(options: argparse.Namespace) -> int:
    broken = 0
    totals: dict[str, int] = {}
    for seed in range(options.seed, options.seed + options.seeds):
        report = play(options.nodes, seed, has_power=True)
        broken += not report.is_ok
        for name, value in report.figures.items():
            totals[name] = totals.get(name, 0) + int(value or 0)
        if options.json:
            sys.stdout.write(json.dumps(report.document()) + "\n")
        elif not report.is_ok or options.seeds == 1:
            sys.stdout.write(report.table() + "\n")
        sys.stdout.flush()
    if not options.json and options.seeds > 1:
        told = ", ".join(f"{value} {name.replace('_', ' ')}" for name, value in totals.items())
        sys.stdout.write(f"{options.seeds} seeds, {broken} with a violation: {told}\n")
    return VIOLATED if broken else OK


def _mistakes(options: argparse.Namespace) -> int:
    is_each_caught = True
    seeds = range(options.seed, options.seed + options.seeds)
    for name, make in MISTAKES.items():
        caught = [one for seed in seeds if not (one := play(options.nodes, seed, make)).is_ok]
        is_each_caught = is_each_caught and bool(caught)
        first = caught[0].violations[0].what if caught else "nothing"
        sys.stdout.write(f"{name:<22} caught in {len(caught)} of {len(seeds)} seeds: {first}\n")
        sys.stdout.flush()
    return OK if is_each_caught else VIOLATED


def _explore(options: argparse.Namespace) -> int:
    is_ok = True
    for plan in [PLANS[options.plan]] if options.plan else PLANS.values():
        began = monotonic_seconds()
        found = Explorer(plan.name, SmallWorld(plan)).explore(options.states)
        is_ok = is_ok and not found.violations_total
        if options.json:
            sys.stdout.write(json.dumps({"schema": SCHEMA, **asdict(found)}) + "\n")
            continue
        covered = "all there are" if found.is_complete else "not all there are"
        sys.stdout.write(
            f"{plan.name}: {found.states_total} states ({covered}), {found.events_total} events, "
            f"{found.violations_total} violations ({monotonic_seconds() - began:.0f} s)\n"
        )
        for what, events in found.violations[:1]:
            steps = ", ".join(f"{name} {place}.{which}" for name, place, which in events)
            sys.stdout.write(f"  ! {what}, after: {steps}\n")
        sys.stdout.flush()
    return OK if is_ok else VIOLATED


def _shortage(options: argparse.Namespace) -> int:
    """Work in ten minutes, relative to the same with enough power."""
    for one in compare(SHORT_RATIOS):
        if options.json:
            sys.stdout.write(json.dumps({"schema": SCHEMA, **asdict(one)}) + "\n")
            continue
        sys.stdout.write(
            f"short by {one.short_ratio:.0%}: capping alone {one.capping_ratio:.1%}, with "
            f"{one.moves} moves {one.moving_ratio:.1%}\n"
        )
    return OK


if __name__ == "__main__":
    sys.exit(main())

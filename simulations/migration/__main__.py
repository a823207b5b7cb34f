"""`python -m simulations.migration storm | recovery | mistakes | explore | shortage`."""

import argparse
import json
import sys
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial

from esnode.base.clock import monotonic_seconds
from simulations.checkers import Violation
from simulations.driver import (
    OK,
    USAGE,
    VIOLATED,
    Parser,
    describe_exception,
    emit,
    explore_plans,
    run_all,
)
from simulations.migration.bounded_model import PLANS, MigrationModel
from simulations.migration.chaos import MigrationChaos
from simulations.migration.mutants import MUTANTS
from simulations.migration.node import MigrationNode
from simulations.migration.powered import PoweredMigrationChaos
from simulations.migration.recovery_chaos import RecoveryChaos
from simulations.migration.recovery_model import RECOVERY_PLANS, RecoveryModel
from simulations.migration.recovery_node import RecoveryNode
from simulations.migration.shortage import compare
from simulations.model_checker import ModelChecker
from simulations.report import SCHEMA, Report

STATES_MAX = 300_000
SHORT_RATIOS = (0.05, 0.15, 0.3, 0.45)
_ALL_PLANS = {**PLANS, **RECOVERY_PLANS}
SUMMARIES = {
    "storm": "Migrate jobs under packet loss, partitions, crashes and budget changes.",
    "recovery": "Destroy a node amid those faults and recover its jobs from backups.",
    "mistakes": "Inject each known bug and verify that the checker detects it.",
    "explore": "Model-check migration over every interleaving of small plans.",
    "shortage": "Compare throughput in a power shortage with and without migration.",
}

DESCRIPTION = """\
Run the real migration protocol and power ledger in virtual time under packet loss, partitions,
full disks, drains, overheating, crashes and budget changes. Job ownership and the power budget
are checked after every event.

  python -m simulations.migration storm --seeds 60
  python -m simulations.migration recovery --seeds 60        destroy a node and recover its jobs
  python -m simulations.migration mistakes --seeds 40        inject known bugs
  python -m simulations.migration explore                    every interleaving of small plans
  python -m simulations.migration shortage                   capping with and without migration

The same options reproduce a run exactly.
Exit codes: 0 success, 1 invariant violated (for `mistakes`: a bug went undetected), 2 usage error.
"""


def play(
    nodes: int, seed: int, make: type[MigrationNode] = MigrationNode, *, has_power: bool = False
) -> Report:
    """Run one chaos seed. Exceptions count as violations.

    `has_power` adds the rack power ledger and is ten times slower. With a `RecoveryNode` class,
    the run destroys a host instead.
    """
    started_at = monotonic_seconds()
    chaos: MigrationChaos
    if issubclass(make, RecoveryNode):
        chaos = RecoveryChaos(nodes, seed, make=make)
    elif has_power:
        chaos = PoweredMigrationChaos(nodes, seed, make=make)
    else:
        chaos = MigrationChaos(nodes, seed, make=make)
    try:
        chaos.play()
    except Exception as error:
        what = describe_exception(error)
        chaos.checker.violations.append(
            Violation(at_seconds=chaos.world.now, node="all", what=what)
        )
    return Report(
        scenario="migration/recovery" if isinstance(chaos, RecoveryChaos) else "migration",
        nodes=nodes,
        seed=seed,
        violations=tuple(chaos.checker.violations),
        violations_total=len(chaos.checker.violations),
        trace_digest=chaos.world.trace_digest,
        virtual_seconds=chaos.world.now,
        wall_seconds=monotonic_seconds() - started_at,
        figures={
            **chaos.figures,
            "starts": chaos.checker.starts_total,
            "events": chaos.events_total,
        },
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit code."""
    options = _parser().parse_args(arguments)
    for name in ("nodes", "seeds", "states", "jobs"):
        if getattr(options, name) < (2 if name == "nodes" else 1):
            sys.stderr.write(f"simulations.migration: --{name} is too small\n")
            return USAGE
    if options.plan and options.plan not in _ALL_PLANS:
        choices = ", ".join(_ALL_PLANS)
        sys.stderr.write(f"simulations.migration: no plan {options.plan!r}; there are {choices}\n")
        return USAGE
    match options.what:
        case "storm" | "recovery":
            return _run_chaos(options)
        case "mistakes":
            return _mistakes(options)
        case "explore":
            return explore_plans(
                lambda plan: ModelChecker(plan, _model(plan)).explore(options.states),
                _ALL_PLANS,
                options,
                SCHEMA,
            )
        case _:
            return _shortage(options)


def _model(plan: str) -> MigrationModel:
    return MigrationModel(PLANS[plan]) if plan in PLANS else RecoveryModel(RECOVERY_PLANS[plan])


def _parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="python -m simulations.migration",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    names = tuple(SUMMARIES)
    parser.add_argument("what", choices=names, metavar="WHAT", help=", ".join(names))
    parser.add_argument("--nodes", type=int, default=6, metavar="N", help="node count (6)")
    parser.add_argument("--seed", type=int, default=1, metavar="S", help="first random seed (1)")
    parser.add_argument("--seeds", type=int, default=1, metavar="K", help="number of seeds (1)")
    parser.add_argument(
        "--jobs", type=int, default=1, metavar="J", help="processes for chaos runs (1)"
    )
    parser.add_argument("--plan", default="", metavar="NAME", help="model-check only this plan")
    parser.add_argument(
        "--states", type=int, default=STATES_MAX, metavar="N", help=f"state limit ({STATES_MAX})"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON document per line")
    return parser


def _run_chaos(options: argparse.Namespace) -> int:
    broken = 0
    totals: dict[str, int] = {}
    seeds = range(options.seed, options.seed + options.seeds)
    make = RecoveryNode if options.what == "recovery" else MigrationNode
    run = partial(play, options.nodes, make=make, has_power=True)
    for report in run_all(run, seeds, options.jobs):
        broken += not report.is_ok
        for name, value in report.figures.items():
            totals[name] = totals.get(name, 0) + int(value or 0)
        if options.json:
            emit(json.dumps(report.document()))
        elif not report.is_ok or options.seeds == 1:
            emit(report.table())
    if not options.json and options.seeds > 1:
        summary = ", ".join(f"{value} {name.replace('_', ' ')}" for name, value in totals.items())
        sys.stdout.write(f"{options.seeds} seeds, {broken} with a violation: {summary}\n")
    return VIOLATED if broken else OK


def _mistakes(options: argparse.Namespace) -> int:
    is_each_caught = True
    seeds = range(options.seed, options.seed + options.seeds)
    for name, make in MUTANTS.items():
        caught = [report for seed in seeds if not (report := play(options.nodes, seed, make)).is_ok]
        is_each_caught = is_each_caught and bool(caught)
        first = caught[0].violations[0].what if caught else "nothing"
        sys.stdout.write(f"{name:<22} caught in {len(caught)} of {len(seeds)} seeds: {first}\n")
        sys.stdout.flush()
    return OK if is_each_caught else VIOLATED


def _shortage(options: argparse.Namespace) -> int:
    """Print ten-minute throughput relative to an uncapped rack."""
    for comparison in compare(SHORT_RATIOS):
        if options.json:
            emit(json.dumps({"schema": SCHEMA, **asdict(comparison)}))
            continue
        sys.stdout.write(
            f"short by {comparison.short_ratio:.0%}: "
            f"capping alone {comparison.capping_ratio:.1%}, with "
            f"{comparison.moves} moves {comparison.moving_ratio:.1%}\n"
        )
    return OK


if __name__ == "__main__":
    # The workers of `--jobs` can import this module's functions only under its real name.
    from simulations.migration.__main__ import main as importable_main

    sys.exit(importable_main())

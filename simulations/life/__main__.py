"""`python -m simulations life`."""

import argparse
import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import partial

from simulations.driver import OK, VIOLATED, Parser, emit, run_all
from simulations.life.coverage import Coverage
from simulations.life.mutants import MUTANTS
from simulations.life.operations import NODES, OPERATIONS
from simulations.life.runner import Plan, Result, run_life, shrink
from simulations.life.steps import Step, format_steps, parse_steps

_SCHEMA = "esnode.life-simulation/1"
_SECONDS = 60
_DESCRIPTION = """\
Run whole agents and the real commands through random operations and faults, in virtual time.

  python -m simulations life --seeds 100 --jobs 2
  python -m simulations life --seed 7 --seconds 600
  python -m simulations life --seed 7 --steps 'budget n1 0.4 0 admin 8; down n2 kill' --verbose

A failing seed is shrunk to a short sequence of steps that reproduces it.
Exit codes: 0 success, 1 invariant violated, 2 usage error. See docs/internals/simulation.md.
"""
_STEPS_HEADING = """\
steps, with their features. Give only the values. NODE, VIA (where the command runs) and TO are
n1 to n4. A budget's ratio is the part of the GPUs' range that it allows above the floors."""


def main(arguments: Sequence[str]) -> int:
    """Run the command and return its exit code."""
    options = _parser().parse_args(arguments)
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of sets must repeat too
        command = [sys.executable, "-m", "simulations", "life", *arguments]
        return subprocess.call(command, env=os.environ | {"PYTHONHASHSEED": "0"})
    plans = [
        Plan(
            seed=seed,
            seconds=options.seconds,
            steps=options.steps,
            mutant=options.mutant,
            feature=options.feature,
            is_verbose=options.verbose,
        )
        for seed in range(options.seed, options.seed + options.seeds)
    ]
    play = partial(_play, shrinks=not options.no_shrink and options.steps is None)
    failed_count = 0
    coverage = Coverage()
    for plan, result in zip(plans, run_all(play, plans, options.jobs), strict=True):
        failed_count += bool(result.invariant)
        coverage.add(result.steps, result.lower_bound_checks)
        emit(json.dumps(_document(plan, result)) if options.json else _text(plan, result))
    if len(plans) > 1 and not options.json:
        emit(coverage.describe())
        emit(f"{len(plans) - failed_count} of {len(plans)} seeds are clean")
    return VIOLATED if failed_count else OK


def _play(plan: Plan, *, shrinks: bool) -> Result:
    result = run_life(plan)
    if result.invariant and shrinks and result.steps:
        sys.stderr.write(f"seed {plan.seed} fails; shrinking its {len(result.steps)} steps\n")
        return shrink(plan, result)
    return result


def _repeat(plan: Plan, result: Result) -> str:
    words = ["--seed", str(plan.seed), *(("--mutant", plan.mutant) if plan.mutant else ())]
    has_reported = bool(result.servers)  # a run that hung has reported nothing
    if has_reported:
        words += ("--steps", format_steps(result.steps))
    else:
        words += ("--feature", plan.feature) if plan.feature else ()
        words += ("--seconds", str(plan.seconds))
    return f"python -m simulations life {shlex.join(words)}"


def _text(plan: Plan, result: Result) -> str:
    count = len(result.steps)
    size = f"{count} step{'s' * (count != 1)}, {result.virtual_seconds:.0f} s simulated"
    lines = [f"life, seed {plan.seed}: {'FAILED' if result.invariant else 'ok'} ({size})"]
    if result.skipped:
        lines.append(f"did not apply: {format_steps(result.skipped)}")
    if result.invariant:
        lines.append(f"! {result.violation}")
        lines.append(f"servers: {', '.join(result.servers)}")
        lines.append(f"to repeat: {_repeat(plan, result)}")
    return "\n  ".join(lines)


def _document(plan: Plan, result: Result) -> dict[str, object]:
    return {
        "schema": _SCHEMA,
        "seed": plan.seed,
        "ok": not result.invariant,
        "invariant": result.invariant or None,
        "violation": result.violation or None,
        "servers": result.servers,
        "steps": [" ".join(step) for step in result.steps],
        "skipped_steps": [" ".join(step) for step in result.skipped],
        "lower_bound_checks": result.lower_bound_checks,
        "virtual_seconds": result.virtual_seconds,
        "repeat": _repeat(plan, result),
    }


def _describe_operations() -> Iterator[str]:
    """Yield the lines of `--help` for each operation, by feature."""
    for name, operation in sorted(OPERATIONS.items(), key=lambda item: item[1].feature):
        arguments = (
            key.upper() if values is NODES else f"{key}={'|'.join(map(str, dict.fromkeys(values)))}"
            for key, values in operation.choices.items()
        )
        yield " ".join((name, *arguments))
        yield f"    ({operation.feature}) {operation.run.__doc__}"


def _parser() -> argparse.ArgumentParser:
    mutants = (f"{name}: {mutant.summary}" for name, mutant in MUTANTS.items())
    parser = Parser(
        prog="python -m simulations life",
        description=_DESCRIPTION,
        epilog="\n\n".join(
            "\n  ".join(lines)
            for lines in ((_STEPS_HEADING, *_describe_operations()), ("mutants:", *mutants))
        ),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    count = partial(_whole, lowest=1)
    add("--seed", metavar="S", type=partial(_whole, lowest=0), default=1, help="first seed (1)")
    add("--seeds", metavar="K", type=count, default=1, help="number of seeds to run (1)")
    add("--jobs", metavar="J", type=count, default=1, help="processes (1)")
    add(
        "--seconds",
        metavar="T",
        type=count,
        default=_SECONDS,
        help=f"simulated time in which operations are drawn ({_SECONDS})",
    )
    add("--steps", type=_steps, help="run these steps, separated by semicolons, instead")
    add(
        "--feature",
        choices=sorted({operation.feature for operation in OPERATIONS.values()}),
        metavar="NAME",
        help="draw this feature's operations in every seed, such as rows",
    )
    add("--mutant", metavar="NAME", choices=list(MUTANTS), help="reintroduce a bug that was fixed")
    add("--no-shrink", action="store_true", help="print all steps of a failing seed")
    add("--verbose", action="store_true", help="print commands and limits on standard error")
    add("--json", action="store_true", help="print one JSON report per line")
    return parser


def _whole(text: str, *, lowest: int) -> int:
    if not text.isascii() or not text.isdigit() or int(text) < lowest:
        raise argparse.ArgumentTypeError(f"expected an integer >= {lowest}, not {text!r}")
    return int(text)


def _steps(text: str) -> tuple[Step, ...]:
    try:
        return parse_steps(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None

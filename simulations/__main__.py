"""`python -m simulations list` and `python -m simulations run SCENARIO`."""

import argparse
import json
import sys
from collections.abc import Mapping, Sequence
from functools import partial

from esnode.base.clock import monotonic_seconds
from simulations.driver import (
    OK,
    USAGE,
    VIOLATED,
    Parser,
    Progress,
    emit,
    run_all,
)
from simulations.migration import __main__ as migration
from simulations.power import __main__ as power
from simulations.report import Report
from simulations.runner import play
from simulations.scenarios import NODES_MAX, NODES_MIN, SCENARIOS, Scenario

_NODES = 50
_SIMULATORS = {
    "power": (power.main, power.SUMMARIES, "chaos"),
    "migration": (migration.main, migration.SUMMARIES, "storm"),
}
"""By scenario prefix: entry point, scenarios and default scenario."""

DESCRIPTION = """\
Run the real cluster code in virtual time with seeded fault injection.

  python -m simulations list
  python -m simulations run crash
  python -m simulations run loss --nodes 100 --seed 7
  python -m simulations run pauses --seeds 20 --json
  python -m simulations run power/chaos --seeds 60 --jobs 2
  python -m simulations run migration/storm --seeds 60
  python -m simulations life --seeds 100 --jobs 2
  python -m simulations replay power-curves sweeps.csv --max-slowdown 10%

For the options of power and migration scenarios, see `run power --help` and `run migration --help`.

The scenario, node count and seed determine a run exactly.
Exit codes: 0 success, 1 invariant violated, 2 usage error. See docs/internals/simulation.md.
"""


def main(
    arguments: Sequence[str] | None = None, scenarios: Mapping[str, Scenario] = SCENARIOS
) -> int:
    """Run the command and return its exit code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if words[:1] == ["replay"]:
        from simulations import replay

        return replay.main(words[1:])
    if words[:1] == ["life"]:
        from simulations.life import __main__ as life

        return life.main(words[1:])
    # `run power/NAME` and `run migration/NAME` go to simulators with their own options.
    run_arguments = words[1:] if words[:1] == ["run"] else []
    for word in run_arguments:
        prefix, _, name = word.partition("/")
        if prefix in _SIMULATORS and word not in scenarios:
            simulate, _, default = _SIMULATORS[prefix]
            words.remove(word)
            return simulate([name or default, *words[1:]])
    options = _parser().parse_args(words)
    if options.command == "list":
        return _list(scenarios)
    return _run(options, scenarios)


def _parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="python -m simulations",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    commands = parser.add_subparsers(
        dest="command", required=True, metavar="list | run | life | replay"
    )
    commands.add_parser("list", help="list the scenarios")
    commands.add_parser("life", help="run whole agents through random operations and faults")
    commands.add_parser("replay", help="run the product on recorded data")
    run = commands.add_parser("run", help="run a scenario and print a report")
    run.add_argument("scenario", metavar="SCENARIO", help="a scenario name from `list`")
    run.add_argument("--nodes", metavar="N", default=str(_NODES), help=f"node count ({_NODES})")
    run.add_argument("--seed", metavar="S", default="1", help="first random seed (1)")
    run.add_argument("--seeds", metavar="K", default="1", help="number of seeds to run (1)")
    run.add_argument("--jobs", metavar="J", default="1", help="processes (1)")
    run.add_argument("--json", action="store_true", help="print one JSON report per line")
    return parser


def _summaries(scenarios: Mapping[str, Scenario]) -> dict[str, str]:
    return {name: scenario.summary for name, scenario in scenarios.items()} | {
        f"{prefix}/{name}": summary
        for prefix, (_, summaries, _) in _SIMULATORS.items()
        for name, summary in summaries.items()
    }


def _list(scenarios: Mapping[str, Scenario]) -> int:
    summaries = _summaries(scenarios)
    width = max(map(len, summaries))
    for name, summary in summaries.items():
        emit(f"{name:<{width}}  {summary}")
    return OK


def _run(options: argparse.Namespace, scenarios: Mapping[str, Scenario]) -> int:
    try:
        scenario = _scenario(options.scenario, scenarios)
        count = _nodes(options.nodes, scenario)
        first = _whole(options.seed, "--seed", 0)
        seeds = range(first, first + _whole(options.seeds, "--seeds", 1))
        jobs = _whole(options.jobs, "--jobs", 1)
    except ValueError as error:
        sys.stderr.write(f"simulations: {error}\n")
        return USAGE
    is_ok = True
    for report in run_all(partial(_play, scenario, count), seeds, jobs):
        is_ok = is_ok and report.is_ok
        text = json.dumps(report.document()) if options.json else report.table()
        emit(text)
        if options.json and not report.is_ok:
            sys.stderr.write(f"to repeat: {report.repeat}\n")
    return OK if is_ok else VIOLATED


def _play(scenario: Scenario, count: int, seed: int) -> Report:
    progress = Progress(f"{scenario.name}, {count} nodes, seed {seed}")
    report = play(
        scenario,
        count=count,
        seed=seed,
        wall_seconds=monotonic_seconds,
        progress=progress.show,
    )
    progress.clear()
    return report


def _scenario(name: str, scenarios: Mapping[str, Scenario]) -> Scenario:
    scenario = scenarios.get(name)
    if scenario is None:
        raise ValueError(
            f"unknown scenario {name!r}; choose from: {', '.join(_summaries(scenarios))}"
        )
    return scenario


def _nodes(text: str, scenario: Scenario) -> int:
    count = _whole(text, "--nodes", NODES_MIN)
    if count > NODES_MAX:
        raise ValueError(f"--nodes {count}: at most {NODES_MAX}")
    if not scenario.nodes_min <= count <= scenario.nodes_max:
        bounds = f"{scenario.nodes_min} to {scenario.nodes_max}"
        raise ValueError(f"--nodes {count}: {scenario.name} supports {bounds} nodes")
    return count


def _whole(text: str, option: str, lowest: int) -> int:
    if not text.isascii() or not text.isdigit() or int(text) < lowest:
        raise ValueError(f"{option} {text!r}: expected an integer >= {lowest}")
    return int(text)


if __name__ == "__main__":
    # The workers of `--jobs` can import this module's functions only under its real name.
    from simulations.__main__ import main as importable_main

    sys.exit(importable_main())

"""Try a seeded sample of mutants against the quick tests, and list those that survive."""

import argparse
import os
import random
import sys
import tempfile
from pathlib import Path

import pytest

from tests.mutation.areas import AREAS
from tests.mutation.mutants import Mutant, mutants_of
from tests.mutation.runner import MutationRun


def sample(seed: int, per_area: int, areas: list[str]) -> list[Mutant]:
    """Return a sample of mutants. The same source, seed, size and areas give the same sample."""
    chosen = []
    for area in areas:
        candidates = [mutant for module in AREAS[area].modules for mutant in mutants_of(module)]
        rng = random.Random(f"{seed} {area}")
        chosen += rng.sample(candidates, min(per_area, len(candidates)))
    return chosen


def tests_of(areas: list[str]) -> list[str]:
    """Return the test paths of these areas.

    A path inside another is left out, since pytest could collect it twice.
    """
    paths = {Path("tests/unit", path) for area in areas for path in AREAS[area].tests}
    return sorted(str(path) for path in paths if paths.isdisjoint(path.parents))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--per-area", type=int, default=40, metavar="N", help="mutants per area")
    parser.add_argument("--areas", nargs="+", choices=AREAS, default=list(AREAS))
    parser.add_argument(
        "--only", type=int, nargs="+", metavar="NUMBER", help="try only these of the sample"
    )
    parser.add_argument(
        "--tests", nargs="+", metavar="PATH", help="instead of the areas' own tests"
    )
    options = parser.parse_args()
    mutants = dict(enumerate(sample(options.seed, options.per_area, options.areas), start=1))
    if options.only:
        if not set(options.only) <= set(mutants):
            parser.error(f"--only takes numbers from 1 to {len(mutants)}")
        mutants = {number: mutants[number] for number in options.only}
    tests = options.tests or tests_of(options.areas)
    os.nice(10)
    run = MutationRun(mutants)
    with tempfile.TemporaryDirectory(prefix="mutants-") as folder:
        arguments = [
            "-qq",
            "--tb=no",
            "--hypothesis-profile=quick",
            f"--basetemp={folder}/t",
            *tests,
        ]
        # The watchdog thread of faulthandler does not survive a fork.
        status = pytest.main([*arguments, "-o", "faulthandler_timeout=0"], plugins=[run])
    if status == pytest.ExitCode.OK:
        print(f"{len(mutants) - len(run.survivors)} of {len(mutants)} mutants were caught.")
        print("Survivors:", *run.survivors)
    return status


if __name__ == "__main__":
    sys.exit(main())

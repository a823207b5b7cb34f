"""Try a seeded sample of mutants against the quick tests, and list those that survive."""

import argparse
import os
import random
import sys
import tempfile

import pytest

from tests.mutation.mutants import Mutant, mutants_of
from tests.mutation.runner import MutationRun

AREAS = {
    "ledger": (
        "cluster.rack.ledger.account",
        "cluster.rack.ledger.closing",
        "cluster.rack.ledger.ledger",
        "cluster.rack.ledger.rollback_detection",
        "cluster.rack.ledger.transfers",
    ),
    "actuator": ("cluster.rack.actuator", "esnode.power.enforce.cap_writer"),
    "gate": ("esnode.power.gate",),
    "ownership": (
        "cluster.rack.migration.destination",
        "cluster.rack.migration.ownership",
        "cluster.rack.migration.source",
    ),
    "outcomes": ("esnode.workloads._model.outcome",),
    "signatures": (
        "cluster.base.signatures",
        "cluster.gossip.envelope",
        "cluster.gossip.statements",
    ),
}
TESTS = (
    "tests/unit/cluster",
    "tests/unit/esnode/migration",
    "tests/unit/esnode/power",
    "tests/unit/esnode/workloads",
)


def sample(seed: int, per_area: int) -> list[Mutant]:
    """The same source, seed and size give the same mutants in the same order."""
    chosen = []
    for area, modules in AREAS.items():
        candidates = [mutant for module in modules for mutant in mutants_of(module)]
        rng = random.Random(f"{seed} {area}")
        chosen += rng.sample(candidates, min(per_area, len(candidates)))
    return chosen


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--per-area", type=int, default=40, metavar="N", help="mutants per area")
    parser.add_argument(
        "--only", type=int, nargs="+", metavar="NUMBER", help="try only these of the sample"
    )
    parser.add_argument(
        "--tests", nargs="+", default=TESTS, metavar="PATH", help="test files or folders"
    )
    options = parser.parse_args()
    mutants = dict(enumerate(sample(options.seed, options.per_area), start=1))
    if options.only:
        if not set(options.only) <= set(mutants):
            parser.error(f"--only takes numbers from 1 to {len(mutants)}")
        mutants = {number: mutants[number] for number in options.only}
    os.nice(10)
    run = MutationRun(mutants)
    with tempfile.TemporaryDirectory(prefix="mutants-") as folder:
        arguments = ["-qq", "--tb=no", "--tier=quick", f"--basetemp={folder}/t", *options.tests]
        # The watchdog thread of faulthandler does not survive a fork.
        status = pytest.main([*arguments, "-o", "faulthandler_timeout=0"], plugins=[run])
    if status == pytest.ExitCode.OK:
        print(f"{len(mutants) - len(run.survivors)} of {len(mutants)} mutants were caught.")
        print("Survivors:", *run.survivors)
    return status


if __name__ == "__main__":
    sys.exit(main())

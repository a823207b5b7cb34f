"""`python -m tests.benchmarks.pairs`: whether a rack keeps its budget through two faults at once.

Each case runs real agents on a virtual clock, as `tests.simulation.pairs_life` describes. The
default cases are the pairs that have failed before, each fault with too few watts reserved for fans
and CPUs, each fault of a meter with each kind of restart, and a seeded sample of the other pairs.
"""

import argparse
import random
import sys
from itertools import permutations, product

from simulations.driver import run_all
from tests.simulation.pair_disturbances import DISTURBANCES, METER_FAULTS, RESTARTS, SETUPS
from tests.simulation.pair_verdicts import (
    FAILED_BEFORE,
    fault_of,
    is_over,
    measure,
    why_unavoidable,
)

_MODES = ("strict", "peak")
_ON_ALL_NODES = ("bursts", "meter-frozen", "meter-coarse", "meter-lost")
"""The faults that are injected on all nodes at once.

They do most harm that way, because no healthy node has spare watts to make up for another's excess.
"""
_SETTING_THE_LOAD = ("meter-frozen-low", "meter-frozen-high", "meter-spike")
"""Faults of a meter that need a certain load, and so are combined only with restarts."""
_COMBINABLE = tuple(name for name in DISTURBANCES if name not in _SETTING_THE_LOAD)
_EXCLUSIVE = (
    {"fans", "hot"},
    {"step", "bursts"},
    {"restart", "crash", "dead", "reboot", "calibration"},
    {"meter-lost", "no-node-meters"},
    {"low-reserve", "no-node-meters"},
)
"""Sets of faults of which no two are injected together.

Two from one set would contradict each other, or leave the agents without any meter reading.
"""


def _word(name):
    return f"{name}@all" if name in _ON_ALL_NODES else name


def low_reserve_cases():
    """Return one case for each fault, combined with too few watts reserved for fans and CPUs.

    The cases alternate between the budget modes.
    """
    return [
        f"{_MODES[number % 2]}:low-reserve+{_word(name)}" for number, name in enumerate(_COMBINABLE)
    ]


def meter_restart_cases():
    """Return each fault of a meter, combined with each kind of restart. These last 25 minutes.

    They run under a peak, where the meters decide the caps. A frozen meter also gets time to drop
    out of the readings that a new agent replays.
    """
    return [
        f"peak:{fault}{'+pause=270' * ('frozen' in fault)}+{restart}"
        for fault, restart in product(METER_FAULTS, RESTARTS)
    ]


def sampled_cases(seed, count):
    """Return a random sample of pairs of faults, chosen by the seed.

    Every fifth pair runs on the rack whose budget is derived from its breakers.
    """
    rng = random.Random(seed)
    pairs = [
        pair
        for pair in permutations((*SETUPS, *_COMBINABLE), 2)
        if pair[1] not in SETUPS and not any(group >= {*pair} for group in _EXCLUSIVE)
    ]
    cases = []
    for number, pair in enumerate(rng.sample(pairs, count)):
        mode = "wired" if number % 5 == 0 and "cut" not in pair else rng.choice(_MODES)
        cases.append(f"{mode}:{'+'.join(map(_word, pair))}")
    return cases


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help="instead of the default cases")
    parser.add_argument("--seed", type=int, default=1, help="of the sample (1)")
    parser.add_argument("--sample", type=int, default=50, help="the number of sampled pairs (50)")
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    default = (
        *FAILED_BEFORE,
        *low_reserve_cases(),
        *meter_restart_cases(),
        *sampled_cases(options.seed, options.sample),
    )
    cases = options.cases or list(dict.fromkeys(default))

    print(
        "MINUTE and SECOND are the highest parts of a bound. LOST is the worst node's, in points."
    )
    print(f"{'CASE':44} MINUTE SECOND LOST HEALED")
    faults_count = over_count = 0
    for result in run_all(measure, cases, options.jobs):
        fault = fault_of(result)
        faults_count += bool(fault)
        over_count += is_over(result)
        excuse = why_unavoidable(result["case"]) if is_over(result) else None
        print(
            f"{result['case']:44} {result['minute_ratio']:6.1%} {result['instant_ratio']:6.1%} "
            f"{max(result['points_lost']):4} {result['healed_seconds'] or '-':4} s  "
            f"{f'FAILED: {fault}' if fault else excuse or ''}".rstrip(),
            flush=True,
        )
    print(f"Of {len(cases)} cases, {over_count} exceeded a bound, and {faults_count} failed.")
    return 1 if faults_count else 0


if __name__ == "__main__":
    sys.exit(main())

"""Checks what `job wait` reports against the jobs' true results, on three simulated agents.

Run `PYTHONHASHSEED=0 python -m tests.benchmarks.waits`. It submits parameter sweeps, and tries
every combination of a way to select the jobs, a failed job and a fault.
"""

from collections import Counter
from itertools import product

from simulations.life.operations import OPERATIONS
from simulations.life.runner import Plan, run_life

THREE_NODES = 1013


def main():
    choices = OPERATIONS["sweep"].choices
    counts = Counter()
    for words in product(choices["selection"], choices["failure"], choices["fault"]):
        steps = (("wait", "3"), ("sweep", "n1", *words))
        result = run_life(Plan(seed=THREE_NODES, seconds=120, steps=steps))
        counts["skipped" if result.skipped else result.invariant or "right"] += 1
        print(*words, result.violation, flush=True)
    print(dict(counts))


if __name__ == "__main__":
    main()

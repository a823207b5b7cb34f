"""Measures the search for a GPU's most efficient power limit, on recorded data.

The recordings give a workload's speed and draw at each limit. Run `python -m
tests.benchmarks.power_optimizer TRACES`.
"""

import csv
import gzip
import sys
from collections import defaultdict
from itertools import cycle
from pathlib import Path
from statistics import fmean

from esnode.control.policy.search import Measurement
from esnode.drivers.simulated.sweeps import Step, read_sweeps
from simulations.replay.power_curves import evaluate, tune

WINDOW_SECONDS = 30


def training_sweeps(folder):
    return [sweep for path in sorted(folder.glob("zeus-*")) for sweep in read_sweeps(path).values()]


def _by_step(path, *columns):
    steps = defaultdict(list)
    with gzip.open(path, "rt") as file:
        for row in csv.DictReader(file):
            steps[row["run"], int(row["limit_watts"])].append([float(row[c]) for c in columns])
    return steps


def _window(requests, draws, start, end):
    """Return the tokens per second and the mean GPU draw between two times of a recording.

    Each request's tokens are spread evenly over its duration.
    """
    tokens = sum(n * max(0, min(end, b) - max(start, a)) / (b - a) for a, b, n in requests)
    draw = fmean(watts for at, watts in draws if start <= at < end)
    return Measurement(work_per_second=tokens / (end - start), gpu_watts=draw)


def serving_runs(folder):
    """Yield each recorded vLLM run with the result of searching for its most efficient power limit.

    An item is the run's name, its speed and draw at each limit, and that result.
    """
    columns = ("start_unix_seconds", "end_unix_seconds", "tokens")
    draws = _by_step(folder / "vllm-telemetry.csv.gz", "unix_seconds", "power_watts")
    sweeps, windows = defaultdict(dict), {}
    for step, requests in _by_step(folder / "vllm-requests.csv.gz", *columns).items():
        start, end = min(row[0] for row in requests), max(row[1] for row in requests)
        whole = _window(requests, draws[step], start, end)
        sweeps[step[0]][step[1]] = Step(1 / whole.work_per_second, whole.gpu_watts)
        starts = range(int(start) + 1, int(end) - WINDOW_SECONDS, WINDOW_SECONDS)
        windows[step] = cycle(
            [_window(requests, draws[step], at, at + WINDOW_SECONDS) for at in starts]
        )
    for run, sweep in sweeps.items():
        yield run, sweep, tune(sweep, 0.05, lambda _, watts, run=run: next(windows[run, watts]))


def main(folder):
    sweeps = training_sweeps(folder)
    for allowance in (0.05, 0.1):
        for noise, host_watts in ((0, 0), (0.01, 0), (0.03, 0), (0, 100)):
            seeds = range(1, 21 if noise else 2)
            runs = [evaluate(sweeps, allowance, noise, host_watts, seed) for seed in seeds]
            print(f"allowance {allowance:.0%}, noise {noise:.0%}, host {host_watts} W")
            print({key: round(fmean(run[key] for run in runs), 4) for key in runs[0]})
            print("most curves over:", max(run["curves_over_allowance"] for run in runs))
    for run, sweep, outcome in serving_runs(folder):
        error = evaluate([sweep], 0.05)["speed_error_points"]
        print(
            f"{run}: {outcome.saved_ratio:.1%} saved, {outcome.slowdown_ratio:.1%} slower,",
            f"{len(outcome.probes)} windows, default curve error {error:.1f}",
        )


if __name__ == "__main__":
    main(Path(sys.argv[1]))

"""`python -m tests.benchmarks.serving`: model servers' latency under a budget, against static caps.

Replays every scenario without and with a peak, and pools the requests of all seeds.
"""

import argparse
from functools import partial
from pathlib import Path

from esnode.drivers.simulated.sensors import parse_sensors
from simulations.power.runs import PEAK_RATIO
from simulations.replay import serving
from simulations.replay.clock_curves import CLOCKS, DEFAULT_CLOCKS
from simulations.replay.serving_plant import NODES
from simulations.replay.serving_scenarios import SCENARIOS, make_plant, read_recordings
from tests.benchmarks.allocation import NODE_WATTS

CASES = [(one, 0.7, has_peak) for has_peak in (False, True) for one in SCENARIOS]
CASES.insert(len(SCENARIOS), ("disaggregated", 0.6, False))


def cell(plants):
    scores = serving.scores(plants)
    training = scores["training_percent"]
    figures = f"{scores['ttft_p99_seconds']:.2f} / {scores['goodput_percent']:.1f}"
    figures += f" ({scores['lowest_service_goodput_percent']:.1f})"
    return figures + ("" if training is None else f" / {training:.1f}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("arrivals", type=Path, metavar="FOLDER")
    parser.add_argument("training", type=Path, metavar="FILE")
    parser.add_argument("--seeds", type=int, nargs="+", default=(1, 2, 3))
    parser.add_argument("--meter", type=parse_sensors, default="realistic")
    parser.add_argument("--no-reserve", action="store_true")
    parser.add_argument("--clocks", action="store_true", help="`disaggregated` on each clock curve")
    options = parser.parse_args()
    print("| Scenario | Budget | Static caps | esnode | Highest minute |")
    cases = [(*case, DEFAULT_CLOCKS) for case in CASES]
    if options.clocks:
        cases = [("disaggregated", 0.6, False, clocks) for clocks in CLOCKS]
    for scenario, ratio, has_peak, clocks in cases:
        recordings = read_recordings(scenario, options.arrivals, options.training)
        budget = round(ratio * NODE_WATTS * NODES)
        peak = round(PEAK_RATIO * budget) if has_peak else None
        runs = [
            serving.evaluate(
                partial(make_plant, scenario, recordings, seed), budget, peak, seed,
                sensors=options.meter, has_reserve=not options.no_reserve, clocks=clocks,
            )[0]
            for seed in options.seeds
        ]  # fmt: skip
        names = "tuned_static" if has_peak else "static", "esnode"
        cells = " | ".join(cell([run[name] for run in runs]) for name in names)
        minute = max(serving.highest_minute_watts(run["esnode"], options.meter) for run in runs)
        label = f"{ratio:.0%}" + ", peak" * has_peak + f", {clocks}" * options.clocks
        print(f"| `{scenario}` | {label} | {cells} | {minute / budget:.1%} |", flush=True)


if __name__ == "__main__":
    main()

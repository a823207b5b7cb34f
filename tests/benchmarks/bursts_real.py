"""`python -m tests.benchmarks.bursts_real DEMAND...`: bursts among four real agents, in real time.

The servers have late, noisy meters, and are on A and B PDUs with banks. DEMAND is as for
`more_nodes`, and the breaker gives about the budget of 134 nodes.
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from itertools import repeat
from math import sqrt
from pathlib import Path
from statistics import linear_regression

from esnode.drivers.simulated.demand_traces import write_demand_trace
from esnode.drivers.simulated.physics import chassis_power_watts, operate
from esnode.power.forecast.model import MeterLine
from tests.benchmarks.fixed_limits import reserved_fixed_limit
from tests.benchmarks.more_nodes import make_trace, name_of
from tests.benchmarks.scoring import scores
from tests.benchmarks.single_failures_real import breaker_ratios, draws_of, machines_between
from tests.simulation.cords_life import CONTINUOUS_RATIO
from tests.simulation.single_failure_life import VOLTS, physical_site, site_lines
from tests.support.harness.power.nvml_racks import NvmlRack
from tests.support.harness.power.power_racks import boottime_seconds
from tests.support.harness.power.trace_racks import TraceRack

AMPERES = 90
BUDGET_WATTS = int(CONTINUOUS_RATIO * sqrt(3) * VOLTS * AMPERES)
BEHIND_POINTS_MAX = 1.0


def meter_line(samples):
    """Fit a straight line that converts the GPUs' draw to the whole server's draw.

    The fit is needed because these servers draw more than those of the pure simulation.
    """
    machines = [machine for by_name in samples.values() for machine in by_name.values()]
    gpu_watts = [
        sum(operate(gpu, machine.inlet_celsius).draw_watts for gpu in machine.gpus)
        for machine in machines
    ]
    slope, base_watts = linear_regression(gpu_watts, list(map(chassis_power_watts, machines)))
    return MeterLine(base_watts=base_watts, slope=slope)


def play_simulated(rack):
    start_seconds = boottime_seconds()
    rack.start_trace()
    limits = rack.finish_trace().limits
    samples = dict(machines_between(rack, start_seconds, boottime_seconds()))
    return limits, meter_line(samples), draws_of(samples)


def play_nvml(rack):
    """Run servers with the stand-in NVML library through a demand trace.

    A demand trace lists the watts that each GPU would draw over time without a limit. Return the
    GPU limits and the servers' draws.
    """
    run = rack.play()
    draws = [
        (at, {name: watts[row] for name, watts in run.draws_watts.items()})
        for row, at in enumerate(rack.trace.seconds)
    ]
    return run.limits, None, draws


def play(trace, folder, is_simulated):
    """Play a demand trace on real agents.

    Return the GPU limits in force, the best fixed limit, and the breakers' currents as fractions of
    their ratings.
    """
    write_demand_trace(folder / "demand.csv", trace, trace.rows)
    lines = ("[racks.r01]", *site_lines("a-and-b", "n[1-4]", AMPERES))
    (folder / "site.toml").write_text("\n".join(lines))
    with ExitStack() as stack:
        rack = (TraceRack if is_simulated else NvmlRack)(folder, stack, folder / "demand.csv")
        rack.form()
        rack.run("power", "site", "apply", str(folder / "site.toml"), "--yes")
        limits, meter, draws = play_simulated(rack) if is_simulated else play_nvml(rack)
    site = physical_site("a-and-b", rack.names, AMPERES).with_failed_feed("b")
    return limits, reserved_fixed_limit(trace, BUDGET_WATTS, meter), *breaker_ratios(site, draws)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("demands", nargs="+", metavar="DEMAND")
    parser.add_argument(
        "--simulated", action="store_true", help="use `simulated:h100x8` instead of stand-in NVML"
    )
    options = parser.parse_args()
    is_met = True
    for kind in options.demands:
        trace = make_trace(kind, 1)
        with tempfile.TemporaryDirectory() as folder:
            limits, fixed_watts, full_ratio, minute_ratio = play(
                trace, Path(folder), options.simulated
            )
        mean, _, worst = scores(trace, limits)
        fixed_mean, _, fixed_worst = scores(trace, repeat([fixed_watts] * len(trace.columns)))
        print(
            f"{name_of(kind)}: {mean:.1f}% slower, worst job {worst:.1f}%; "
            f"fixed at {fixed_watts:.0f} W: {fixed_mean:.1f}%, {fixed_worst:.1f}%; "
            f"{full_ratio:.1%} of a full rating, {minute_ratio:.1%} of a continuous one",
            flush=True,
        )
        is_met &= max(full_ratio, minute_ratio) <= 1 and mean - fixed_mean <= BEHIND_POINTS_MAX
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())

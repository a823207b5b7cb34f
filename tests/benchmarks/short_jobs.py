"""`python -m tests.benchmarks.short_jobs`: what jobs of under a minute lose against fixed limits.

An unused GPU gives its watts away. A job that loads its data first has them back in time, and a
job that needs full power at once does not.
"""

import random
from itertools import groupby

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn
from esnode.drivers.simulated.sensors import REALISTIC
from simulations.power.runs import PEAK_RATIO
from simulations.power.trace_rack import TraceRack, node_watts
from simulations.replay import demand_score

NODES, GPUS_PER_NODE, SECONDS = 4, 8, 300
JOB_SECONDS_MIN, JOB_SECONDS_MAX = 10, 40
BUSY_WATTS, UNUSED_WATTS, MAXIMUM_WATTS = 650, 70, 700
BUDGET_RATIO = 0.7
SEED = 1


def gpu_demand(rng):
    """Return the watts of one GPU by second. It is in use half of the time."""
    watts = []
    is_busy = rng.random() < 0.5
    while len(watts) < SECONDS:
        level = BUSY_WATTS if is_busy else UNUSED_WATTS
        watts += [level] * rng.randint(JOB_SECONDS_MIN, JOB_SECONDS_MAX)
        is_busy = not is_busy
    return watts[:SECONDS]


def generate_trace(seed=SEED):
    rng = random.Random(seed)
    columns = tuple(
        TraceColumn(f"n{node + 1}", gpu, f"queue{node + 1}-{gpu}")
        for node in range(NODES)
        for gpu in range(GPUS_PER_NODE)
    )
    rows = tuple(zip(*(gpu_demand(rng) for _ in columns), strict=True))
    return DemandTrace(columns=columns, seconds=tuple(range(SECONDS)), rows=rows)


def job_speeds(trace, limits):
    """Yield the speed of each job in percent. A job is one GPU's unbroken period of use."""
    for gpu, column in enumerate(trace.columns):
        steps = ((row[gpu], limit[gpu]) for row, limit in zip(trace.rows, limits, strict=True))
        periods = [list(period) for _, period in groupby(steps, key=lambda step: step[0])]
        # The trace cuts the first and the last period short.
        for period in periods[1:-1]:
            if period[0][0] == BUSY_WATTS:
                # The scorer skips a warm-up, so each job gets one in which it wants nothing.
                warm_up = [(UNUSED_WATTS, MAXIMUM_WATTS)] * int(demand_score.WARM_UP_SECONDS)
                wanted, allowed = zip(*warm_up, *period, strict=True)
                job = DemandTrace(
                    columns=(column,),
                    seconds=tuple(range(len(wanted))),
                    rows=tuple((one,) for one in wanted),
                )
                yield demand_score.jobs_percent(job, [[one] for one in allowed])[column.job]


def main():
    trace = generate_trace()
    budget = round(BUDGET_RATIO * NODES * node_watts(GPUS_PER_NODE, MAXIMUM_WATTS))
    modes = (
        ("Strict", None, demand_score.static_limits),
        ("Peak", int(PEAK_RATIO * budget), demand_score.tuned_static_limits),
    )
    print("| Mode | Loading | Fixed limits | esnode | Jobs over 1 point slower | Worst job |")
    for mode, peak, baseline in modes:
        fixed = list(baseline(trace, budget))
        for seconds in (5, 0):
            rack = TraceRack(
                trace,
                budget,
                peak_watts=peak,
                seed=SEED,
                sensors=REALISTIC,
                loading_seconds=seconds,
            )
            limits = rack.play(lambda _: None)
            pairs = zip(job_speeds(trace, limits), job_speeds(trace, fixed), strict=True)
            gains = [speed - fixed_speed for speed, fixed_speed in pairs]
            print(
                f"| {mode} | {seconds} s | {demand_score.work_percent(trace, fixed):.1f} "
                f"| {demand_score.work_percent(trace, limits):.1f} "
                f"| {sum(gain < -1 for gain in gains)} of {len(gains)} | {min(gains):+.1f} |",
                flush=True,
            )


if __name__ == "__main__":
    main()

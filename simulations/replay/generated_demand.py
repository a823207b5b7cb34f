"""Generates an hour of demand with the distribution of GPU power in two production clusters.

The percentiles are those of the A100 clusters Seren and Kalos (Acme trace, Shanghai AI Laboratory;
Hu and others, NSDI 2024; CC BY 4.0), scaled to an H100. They say nothing about time, so there are
three patterns. In ``idle``, a level lasts for minutes, and the lowest levels are unused GPUs. In
``pauses``, a level lasts for seconds, and every low level is a pause of a running job. In ``day``,
jobs with such pauses start and end, and the number that run follows one daily cycle. The cycle is
compressed into the trace, but each job runs at real speed. Its amplitude is an assumption.
"""

import math
import random

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn
from esnode.drivers.simulated.parts import H100

JOB_COUNTS = (1, 2, 4, 8, 16, 32)
LEVEL_SECONDS = {"idle": 180, "pauses": 15, "day": 15}
"""How long a job stays at one level, by pattern."""
_SECONDS = 3600
_NODES_MAX = 4
_GPUS_PER_NODE = 8
_SEREN_WATTS = (62, 64, 66, 77, 94, 103, 134, 290, 373, 408)
"""Percentiles 5, 15, ... 95."""
_KALOS_WATTS = (62, 64, 66, 90, 97, 120, 236, 372, 397, 413)
_A100_UNUSED_WATTS = 66
_A100_LIMIT_WATTS = 400
_PAUSE_WATTS = 120
_RIPPLE_RATIO = 0.015
_JOB_SECONDS_MIN = 120
_JOB_SECONDS_MAX = 600
_USED_RATIO = 0.7
_DAILY_SWING_RATIO = 0.25
"""The mean is the part of the percentiles at which a GPU is in use."""
_GAP_SECONDS_MIN = 10
"""Long enough that one process has ended before the next opens the GPU."""


def generate_demand(
    jobs: int, pattern: str, seed: int, *, nodes_max: int = _NODES_MAX, seconds: int = _SECONDS
) -> DemandTrace:
    """Return independent jobs of equal size, on one node each or sharing `nodes_max` nodes."""
    rng = random.Random(seed)
    gpus = _GPUS_PER_NODE * min(jobs, nodes_max)
    owners = [gpu * jobs // gpus for gpu in range(gpus)]
    demands = [
        _daily_demand(seconds, rng) if pattern == "day" else _job_demand(pattern, rng)
        for _ in range(jobs)
    ]
    columns = (
        TraceColumn(f"n{gpu // _GPUS_PER_NODE + 1}", gpu % _GPUS_PER_NODE, f"job{job + 1}")
        for gpu, job in enumerate(owners)
    )
    rows = (
        tuple(_with_ripple(demands[job][second], rng) for job in owners)
        for second in range(seconds)
    )
    return DemandTrace(columns=tuple(columns), seconds=tuple(range(seconds)), rows=tuple(rows))


def _job_demand(pattern: str, rng: random.Random) -> list[float]:
    """Return watts by second. Every job spends equally long at every percentile."""
    lowest_watts = _PAUSE_WATTS if pattern == "pauses" else H100.idle_watts
    levels = [max(lowest_watts, _h100_watts(watts)) for watts in _SEREN_WATTS + _KALOS_WATTS]
    levels *= _SECONDS // (LEVEL_SECONDS[pattern] * len(levels))
    rng.shuffle(levels)
    demand = [watts for watts in levels for _ in range(LEVEL_SECONDS[pattern])]
    offset = rng.randrange(_SECONDS)
    return demand[offset:] + demand[:offset]


def _daily_demand(seconds: int, rng: random.Random) -> list[float]:
    """Return watts by second for the successive jobs of the same GPUs."""
    levels = [
        max(_PAUSE_WATTS, _h100_watts(watts))
        for watts in _SEREN_WATTS + _KALOS_WATTS
        if watts > _A100_UNUSED_WATTS
    ]
    mean_job_seconds = (_JOB_SECONDS_MIN + _JOB_SECONDS_MAX) / 2
    demand: list[float] = []
    while len(demand) < seconds:
        used_ratio = _USED_RATIO - _DAILY_SWING_RATIO * math.cos(math.tau * len(demand) / seconds)
        mean_gap_seconds = mean_job_seconds * (1 - used_ratio) / used_ratio
        if demand or rng.random() > used_ratio:
            gap_seconds = rng.expovariate(1 / mean_gap_seconds)
            demand += [H100.idle_watts] * max(_GAP_SECONDS_MIN, round(gap_seconds))
        for _ in range(rng.randint(_JOB_SECONDS_MIN, _JOB_SECONDS_MAX) // LEVEL_SECONDS["day"]):
            demand += [rng.choice(levels)] * LEVEL_SECONDS["day"]
    return demand[:seconds]


def _h100_watts(a100_watts: int) -> float:
    load_ratio = (a100_watts - _A100_UNUSED_WATTS) / (_A100_LIMIT_WATTS - _A100_UNUSED_WATTS)
    return H100.idle_watts + load_ratio * (H100.limit_max_watts - H100.idle_watts)


def _with_ripple(watts: float, rng: random.Random) -> int:
    return min(H100.limit_max_watts, round(watts * rng.gauss(1, _RIPPLE_RATIO)))

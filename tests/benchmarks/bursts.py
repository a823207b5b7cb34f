"""Generates bursts of power demand for four nodes of 8 GPUs, to test a rack's meter feedback."""

import random

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn

GPUS = 32
GPUS_PER_NODE = 8
RIPPLE_RATIO = 0.02

WAVE_SECONDS = 240
WAVE_WATTS = 680
WAVE_JOB_GPUS = 4

REQUEST_SECONDS = 25
REQUEST_WATTS = 660
WAITING_WATTS = 120
BUSY_RATIOS = 70 * [0.6] + 130 * [0.85]
"""The expected fraction of busy servers in each second."""


def wave(low_watts, off_seconds, on_seconds, seed):
    """Generate a demand in which all GPUs pause and work together.

    The seed changes only the ripple.
    """
    cycle = off_seconds * [low_watts] + on_seconds * [WAVE_WATTS]
    watts = [cycle[second % len(cycle)] for second in range(WAVE_SECONDS)]
    return _trace(GPUS * [watts], WAVE_JOB_GPUS, random.Random(seed))


def near_budget(seed):
    """Generate the demand of one-GPU inference servers that get busier independently, until they
    about fill the budget.
    """
    rng = random.Random(seed)
    return _trace([list(_server_watts(rng)) for _ in range(GPUS)], 1, rng)


def _server_watts(rng):
    is_busy = rng.random() < BUSY_RATIOS[0]
    for busy_ratio in BUSY_RATIOS:
        waiting_seconds = REQUEST_SECONDS * (1 - busy_ratio) / busy_ratio
        if rng.random() < 1 / (REQUEST_SECONDS if is_busy else waiting_seconds):
            is_busy = not is_busy
        yield REQUEST_WATTS if is_busy else WAITING_WATTS


def _trace(watts_by_gpu, job_gpus, rng):
    columns = tuple(
        TraceColumn(f"n{gpu // GPUS_PER_NODE + 1}", gpu % GPUS_PER_NODE, f"job{gpu // job_gpus}")
        for gpu in range(GPUS)
    )
    rows = tuple(
        tuple(round(watts * rng.uniform(1 - RIPPLE_RATIO, 1 + RIPPLE_RATIO)) for watts in row)
        for row in zip(*watts_by_gpu, strict=True)
    )
    return DemandTrace(columns=columns, seconds=tuple(range(len(rows))), rows=rows)

"""Generates training jobs for a simulation that runs them under a power budget."""

import random

from simulations.replay.training.case import GPUS, Case, JobSpec

NODE_BUDGET_WATTS = 6240
"""A node's budget, which is 70% of its maximum draw."""


def training_job(name, *nodes, **fields):
    usual = {"watts": 660, "compute_seconds": 2.3, "exchange_seconds": 0.2, "jitter": 0.01}
    return JobSpec(name=name, nodes=nodes, **({"group_gpus": GPUS * len(nodes)} | usual | fields))


def training_case(*jobs, nodes=2, spread_ratio=0.016, seed=1):
    rng = random.Random(seed)
    ratios = tuple(round(rng.gauss(1, spread_ratio), 3) for _ in range(GPUS * nodes))
    return Case(seed=seed, draw_ratios=ratios, jobs=jobs)

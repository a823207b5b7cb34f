"""The GPU jobs of Alibaba's openb trace, spread over ten users, one of whom submits a sweep.

Source: Weng and others, "Beware of Fragmentation" (USENIX ATC 2023); Apache-2.0.
"""

import csv
import gzip
import random
from pathlib import Path
from typing import NamedTuple

GPUS_PER_NODE = 8
USERS = tuple(f"user{number}" for number in range(10))
SWEEPER = USERS[0]
_SWEEP_RATIO = 0.3
"""The fraction of single-GPU jobs that form the sweep, submitted a quarter into the trace."""
_LOAD_RATIO = 0.9
_RUN_SECONDS_MAX = 12 * 3600
_FIRST_SECONDS = 10_000_000
"""The start of the replayed period. The trace has hardly any job before this."""


class Submission(NamedTuple):
    at_seconds: float
    job: str
    user: str
    node: str
    gpu_count: int
    run_seconds: float
    limit_seconds: float | None = None


def node_names(count: int) -> list[str]:
    return [f"n{number:02}" for number in range(count)]


def read_pods(folder: Path) -> list[tuple[int, int, int]]:
    """Return each job's arrival, whole GPUs and run time."""
    with gzip.open(folder / "openb-pods.csv.gz", "rt") as file:
        rows = [row for row in csv.DictReader(file) if row["scheduled_time"]]
    pods = [
        (
            int(row["creation_time"]),
            int(row["num_gpu"]),
            min(_RUN_SECONDS_MAX, int(row["deletion_time"]) - int(row["scheduled_time"])),
        )
        for row in rows
    ]
    return sorted(pod for pod in pods if pod[0] >= _FIRST_SECONDS and pod[1])


def submissions(pods: list[tuple[int, int, int]], node_count: int, seed: int) -> list[Submission]:
    """Scale the arrivals so that the jobs need `_LOAD_RATIO` of the GPUs. A user keeps one node."""
    rng = random.Random(seed)
    nodes = node_names(node_count)
    gpu_seconds = sum(gpus * seconds for _, gpus, seconds in pods)
    span_seconds = gpu_seconds / (_LOAD_RATIO * node_count * GPUS_PER_NODE)
    first, last = pods[0][0], pods[-1][0]
    result = []
    for number, (arrival, gpus, seconds) in enumerate(pods):
        at_seconds = (arrival - first) / (last - first) * span_seconds
        user = rng.choice(USERS[1:])
        if gpus == 1 and rng.random() < _SWEEP_RATIO:
            user = SWEEPER
            at_seconds = span_seconds / 4 + number / 1000
        node = nodes[USERS.index(user) % node_count]
        result.append(Submission(at_seconds, f"job{number:04}", user, node, gpus, seconds))
    return sorted(result)


def with_time_limits(jobs: list[Submission], ratio: float, seed: int) -> list[Submission]:
    """Give this fraction of the jobs a time limit of twice their run time."""
    rng = random.Random(f"limits {seed}")
    return [
        job._replace(limit_seconds=2.0 * job.run_seconds) if rng.random() < ratio else job
        for job in jobs
    ]

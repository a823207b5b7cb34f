"""Builds a rack's demand from recordings, with jobs that come and go as in a public job trace.

A rack has four nodes of 8 GPUs, divided into *places* that each run one job at a time. Jobs always
wait in a queue. The next one starts in a random free place whenever that keeps the share of GPUs
in use. It lasts as long as the next job of Alibaba's openb trace, and begins at a random moment of
a random recording. The share is either constant, or changes in equal phases. When it falls, the
newest jobs end early.
"""

import random
from collections.abc import Sequence
from itertools import accumulate, count, pairwise
from pathlib import Path
from typing import NamedTuple

from esnode.drivers.simulated.demand_traces import DemandTrace, TraceColumn
from tests.benchmarks.measured import recordings
from tests.benchmarks.measured.recordings import MissingRecording, Recording
from tests.benchmarks.queue.trace import GPUS_PER_NODE, read_pods

GPUS = 4 * GPUS_PER_NODE
SECONDS = 480
STEP_SECONDS = 0.5
UNUSED_WATTS = 70
TURNOVER_SECONDS = 10.0
"""The time from the end of a job until the next one draws power."""
_WHOLE_NODES = (8, 8, 8, 8)
_ALL_SIZES = (8, 4, 4, 2, 2, 2, 2, 1, 1, 1, 1, 1, 1, 1, 1)
_SERVED_MODELS = {
    "Llama-3.1-405B": 8,
    "Llama-3.1-70B": 4,
    "Llama-3.1-8B": 1,
    "Qwen3-235B-A22B": 8,
    "Qwen3-30B-A3B": 2,
}
_CLIENT_RUNS = (
    "phase1-dense-27b-n32",
    "phase1b-dense-27b-n1",
    "phase2-coder-next-n32",
    "phase2b-coder-next-n1",
)


class Workload(NamedTuple):
    recordings: Sequence[Recording]
    places: Sequence[int] = ()
    """The number of GPUs in each group that runs one job at a time.

    If this is empty, one job has all GPUs in use, and never ends.
    """


class _Job(NamedTuple):
    place: int
    start_seconds: float
    end_seconds: float
    recording: Recording
    offset_seconds: float


def read_workloads(folder: Path) -> dict[str, Workload]:
    """Return the workloads. They were chosen before any of them was replayed."""
    saving = {steps: recordings.checkpointing(folder, steps) for steps in (50, 100, 500, 1000)}
    pretraining = [recordings.pretraining(folder, run) for run in ("20m", "amberish", "olmoe")]
    serving = [
        recordings.batch_serving(folder, model, gpus, batch)
        for model, gpus in _SERVED_MODELS.items()
        for batch in (32, 128)
    ]
    serving += [recordings.client_serving(folder, run) for run in _CLIENT_RUNS]
    learning = recordings.reinforcement_learning(folder)
    return {
        "checkpointing": Workload(list(saving.values()), _WHOLE_NODES),
        "pretraining": Workload(pretraining, _WHOLE_NODES),
        "serving": Workload(serving, _ALL_SIZES),
        "rl": Workload(list(learning.values()), _WHOLE_NODES),
        "mixed": Workload(
            [*saving.values(), *pretraining, *serving[::4], *learning.values()], _ALL_SIZES
        ),
        "one-checkpointing": Workload([saving[100]]),
        "one-rl": Workload([learning["grpo"]]),
    }


def read_run_times(folder: Path) -> list[int]:
    """Return the run times of the trace's jobs in seconds, in the order of their arrival."""
    if not (folder / "openb-pods.csv.gz").is_file():
        raise MissingRecording(
            f"{folder}/openb-pods.csv.gz is missing; tests/benchmarks/README.md names its source"
        )
    return [seconds for _, _, seconds in read_pods(folder) if seconds]


def _schedule(workload: Workload, phases: Sequence[int], run_times: list[int], rng) -> list[_Job]:
    """Return the jobs to simulate. `phases` has the number of GPUs in use in each phase.

    Their run times come from the public job trace, from a random start.
    """
    numbers = count(rng.randrange(len(run_times)))
    places = list(enumerate(workload.places))
    free_seconds = [0.0] * len(places)
    phase_seconds = SECONDS / len(phases)
    jobs = []
    now = 0.0
    while now < SECONDS:
        phase = int(now // phase_seconds)
        room = phases[phase] - sum(size for place, size in places if free_seconds[place] > now)
        running = [index for index, job in enumerate(jobs) if job.end_seconds > now]
        if room < 0 and running:
            newest = jobs[running[-1]] = jobs[running[-1]]._replace(end_seconds=now)
            free_seconds[newest.place] = now
            continue
        fitting = [place for place, size in places if free_seconds[place] <= now and size <= room]
        if not fitting:
            events = (*free_seconds, (phase + 1) * phase_seconds)
            now = min(seconds for seconds in events if seconds > now)
            continue
        place = rng.choice(fitting)
        end_seconds = now + run_times[next(numbers) % len(run_times)]
        free_seconds[place] = end_seconds + TURNOVER_SECONDS
        recording = rng.choice(workload.recordings)
        offset_seconds = rng.uniform(0, recording.duration_seconds)
        jobs.append(_Job(place, now, end_seconds, recording, offset_seconds))
    return jobs


def _in_step(recording: Recording, phases: Sequence[int]) -> tuple[list[int], list[_Job]]:
    """Return the places and jobs of one run, which further jobs join in step while use is high."""
    counts = sorted(set(phases))
    places = [high - low for low, high in pairwise([0, *counts, GPUS])]
    phase_seconds = SECONDS / len(phases)
    jobs = [
        _Job(place, start_seconds, start_seconds + phase_seconds, recording, start_seconds)
        for phase, gpus_in_use in enumerate(phases)
        for start_seconds in [phase * phase_seconds]
        for place in range(counts.index(gpus_in_use) + 1)
    ]
    return places, jobs


def build_demand(
    workload: Workload, use_percents: Sequence[int], run_times: list[int], seed: int
) -> DemandTrace:
    """Return the demand of a rack with these shares of its GPUs in use, one after another."""
    phases = [GPUS * percent // 100 for percent in use_percents]
    places = workload.places
    if places:
        jobs = _schedule(workload, phases, run_times, random.Random(seed))
    else:
        places, jobs = _in_step(workload.recordings[0], phases)
    first_gpus = list(accumulate(places, initial=0))
    seconds = [STEP_SECONDS * step for step in range(round(SECONDS / STEP_SECONDS))]
    rows = [[UNUSED_WATTS] * GPUS for _ in seconds]
    for job in jobs:
        for at, row in zip(seconds, rows, strict=True):
            if job.start_seconds <= at < job.end_seconds:
                elapsed = job.offset_seconds + at - job.start_seconds
                for gpu in range(places[job.place]):
                    row[first_gpus[job.place] + gpu] = job.recording.watts_at(elapsed, gpu)
    columns = tuple(
        TraceColumn(f"n{gpu // GPUS_PER_NODE + 1}", gpu % GPUS_PER_NODE, f"place{place}")
        for place, size in enumerate(places)
        for gpu in range(first_gpus[place], first_gpus[place] + size)
    )
    return DemandTrace(columns=columns, seconds=tuple(seconds), rows=tuple(map(tuple, rows)))

"""Builds the serving plant's scenarios from recorded request arrivals and training power."""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.table import read_table
from esnode.drivers.simulated.demand_traces import read_demand_trace
from simulations.replay.serving_plant import (
    NODES,
    STEP_SECONDS,
    STEPS,
    Plant,
    Replica,
    Request,
    Training,
)

SCENARIOS = ("beside-training", "waking", "all-serving", "disaggregated")
_TRAINING_NODES = {"beside-training": 2, "waking": 2}
_LAST_ARRIVAL_SECONDS = 280
_KEPT_RATIOS = {"chat": 0.4, "code": 0.1}
"""The part of a service's requests that one replica can serve within the objectives."""
_Tokens = Annotated[float, Meta(ge=0, le=1e7)]


class Arrival(Struct, frozen=True):
    """One recorded request."""

    seconds: Annotated[float, Meta(ge=0, le=1e9)]
    prompt_tokens: _Tokens
    output_tokens: _Tokens


class Recordings(NamedTuple):
    """The inputs of a scenario."""

    arrivals: dict[str, Sequence[Arrival]]
    """For ``chat`` and ``code``."""
    training: Sequence[Sequence[float]]
    """Mean watts per GPU, by node and step."""


def arrival_files(folder: Path) -> dict[str, Path]:
    """Return each service's file, which may be compressed."""
    plain = {name: folder / f"{name}.csv" for name in _KEPT_RATIOS}
    return {name: path if path.exists() else Path(f"{path}.gz") for name, path in plain.items()}


def read_recordings(scenario: str, folder: Path, training: Path | None) -> Recordings:
    """Read what a scenario needs. Raises `BadDocument`, which names the file."""
    arrivals = {name: _read_arrivals(path) for name, path in arrival_files(folder).items()}
    if not (count := _TRAINING_NODES.get(scenario)):
        return Recordings(arrivals, ())
    if training is None:
        raise BadDocument(f"the scenario {scenario} needs a demand trace; add --training FILE")
    with _naming(training):
        trace = read_demand_trace(training)
        is_even = abs(trace.step_seconds / STEP_SECONDS - 1) < 0.01
        if len(trace.nodes) < count or len(trace.rows) < STEPS or not is_even:
            raise BadDocument(f"needs {count} nodes and {STEPS} rows, {STEP_SECONDS} s apart")
    nodes = list(trace.nodes.values())[:count]
    means = [[sum(row[at] for at in gpus) / len(gpus) for row in trace.rows] for gpus in nodes]
    return Recordings(arrivals, means)


def _read_arrivals(path: Path) -> Sequence[Arrival]:
    with _naming(path):
        rows = read_table(path, Arrival)
        if any(later.seconds < row.seconds for row, later in pairwise(rows)):
            raise BadDocument("must be sorted by seconds")
        if rows[-1].seconds < _LAST_ARRIVAL_SECONDS:
            raise BadDocument(f"must last at least {_LAST_ARRIVAL_SECONDS} s")
    return rows


@contextmanager
def _naming(path: Path) -> Iterator[None]:
    try:
        yield
    except BadDocument as error:
        raise BadDocument(f"{path}: {error}") from None


def make_plant(scenario: str, recordings: Recordings, seed: int) -> Plant:
    """Build a scenario. The seed picks each service's five minutes, and which requests it keeps."""
    rng = random.Random(seed)

    def requests(
        name: str, kept_ratio: float = 0.0, is_awake: Callable[[float], bool] = lambda at: True
    ) -> list[Request]:
        rows = recordings.arrivals[name]
        start = rng.uniform(0, rows[-1].seconds - _LAST_ARRIVAL_SECONDS)
        return [
            Request(row.seconds - start, int(row.prompt_tokens), int(row.output_tokens))
            for row in rows
            if start <= row.seconds < start + _LAST_ARRIVAL_SECONDS
            if rng.random() < (kept_ratio or _KEPT_RATIOS[name]) and is_awake(row.seconds - start)
        ]

    if scenario == "disaggregated":
        decoders = [Replica(), Replica()]
        prefillers = [Replica(decoders), Replica(decoders)]
        return Plant(prefillers + decoders, [(requests("chat", 1.0), prefillers)])
    if scenario == "waking":  # 70 s idle, then 20 s busy
        streams = [
            requests("chat", is_awake=lambda at: at % 90 >= 70),
            requests("chat", is_awake=lambda at: (at + 45) % 90 >= 70),
        ]
    else:
        pairs = (NODES - _TRAINING_NODES.get(scenario, 0)) // 2
        streams = [requests(name) for name in ("chat", "code") * pairs]
    replicas = [Replica() for _ in streams]
    jobs = map(Training, recordings.training[: NODES - len(replicas)])
    services = [(stream, [replica]) for stream, replica in zip(streams, replicas, strict=True)]
    return Plant([*replicas, *jobs], services)

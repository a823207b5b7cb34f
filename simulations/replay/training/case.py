"""Reads the description of a rack's GPUs and training jobs."""

from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct, ValidationError, convert, to_builtins

from cluster.power.ledger.commands import SLOTS_MAX
from esnode.base.inputs.documents import parse_json
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.model.speed_curves import H100_TRAINING

GPUS = 8
"""Per node."""
_Ratio = Annotated[float, Meta(ge=0.1, le=10)]
_Fraction = Annotated[float, Meta(ge=0, le=1)]
_Seconds = Annotated[float, Meta(ge=0, le=3600)]
_Count = Annotated[int, Meta(ge=1)]


class JobSpec(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One job. `docs/internals/simulation.md` describes the fields."""

    name: Annotated[str, Meta(pattern=r"\A[\w. -]{1,40}\Z")]
    nodes: Annotated[tuple[Annotated[int, Meta(ge=0)], ...], Meta(min_length=1)]
    group_gpus: _Count
    watts: Annotated[float, Meta(ge=150, le=1000)]
    compute_seconds: Annotated[float, Meta(ge=0.01, le=3600)]
    exchange_seconds: _Seconds
    jitter: _Fraction
    node_work: tuple[_Ratio, ...] | None = None
    checkpoint_every: _Count | None = None
    checkpoint_seconds: _Seconds = 0.0
    pace_elsewhere: Annotated[float, Meta(ge=0.01, le=10)] | None = None


class Case(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One rack."""

    seed: int
    draw_ratios: Annotated[tuple[_Ratio, ...], Meta(min_length=GPUS, max_length=GPUS * SLOTS_MAX)]
    jobs: Annotated[tuple[JobSpec, ...], Meta(min_length=1)]
    speed_curve: tuple[tuple[_Fraction, _Fraction], ...] = H100_TRAINING

    @property
    def nodes(self) -> int:
        """The number of nodes, with idle ones."""
        return len(self.draw_ratios) // GPUS


def read_case(path: Path) -> Case:
    """Read a JSON file. Raises `BadDocument`."""
    try:
        case = convert(to_builtins(parse_json(read_file(path)), enc_hook=float), Case)
    except ValidationError as error:
        raise BadDocument(f"{ascii(str(error))[1:-1]}; see docs/internals/simulation.md") from None
    if len(case.draw_ratios) % GPUS:
        raise BadDocument(f"draw_ratios needs {GPUS} values for each node")
    if len({job.name for job in case.jobs}) < len(case.jobs):
        raise BadDocument("two jobs have the same name; rename one")
    uses = Counter(node for job in case.jobs for node in job.nodes)
    for job in case.jobs:
        if any(node >= case.nodes or uses[node] > 1 for node in job.nodes):
            raise BadDocument(
                f"job {job.name}: nodes must be from 0 to {case.nodes - 1}, each in one job only"
            )
        if job.node_work is not None and len(job.node_work) != len(job.nodes):
            raise BadDocument(f"job {job.name}: node_work needs one value for each of its nodes")
    steps = list(pairwise(case.speed_curve))
    if not steps or any(x1 <= x0 or y1 < y0 for (x0, y0), (x1, y1) in steps):
        raise BadDocument("speed_curve needs two or more [power, speed] pairs in ascending order")
    return case

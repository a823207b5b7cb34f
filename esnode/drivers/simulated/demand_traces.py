"""Demand traces: what each GPU of a rack would draw without a limit, over time.

CSV with a `seconds` column and one `NODE:GPU:JOB` column of watts per GPU. The GPUs of one job run
at the pace of the slowest.
"""

import csv
import math
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadDocument, shortened
from esnode.base.inputs.table import parse_table

_WATTS_MAX = 10_000
_COLUMNS_MAX = 2048
# How far a time step may differ from the first step, as a fraction of it.
_JITTER_RATIO = 0.2


class TraceColumn(NamedTuple):
    """One GPU of a trace."""

    node: str
    gpu: int
    job: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DemandTrace:
    """Watts by row and GPU, at evenly spaced times."""

    columns: tuple[TraceColumn, ...]
    seconds: tuple[float, ...]
    rows: tuple[tuple[float, ...], ...]

    @property
    def nodes(self) -> dict[str, list[int]]:
        """The column numbers of each node, in the order of the file."""
        nodes: dict[str, list[int]] = {}
        for number, column in enumerate(self.columns):
            nodes.setdefault(column.node, []).append(number)
        return nodes

    @property
    def step_seconds(self) -> float:
        """The time between rows."""
        return (self.seconds[-1] - self.seconds[0]) / (len(self.seconds) - 1)

    def row_at(self, elapsed_seconds: float) -> tuple[float, ...]:
        """Return the row that applies this long after the first."""
        return self.rows[max(0, bisect_right(self.seconds, self.seconds[0] + elapsed_seconds) - 1)]


def read_demand_trace(path: Path) -> DemandTrace:
    """Read a trace, plain or gzip. Raises `BadDocument`."""
    return parse_table(path, _parse)


def write_demand_trace(path: Path, like: DemandTrace, rows: Iterable[Sequence[float]]) -> None:
    """Write other watts with the columns and times of a trace. Raises `OSError`."""
    with open(path, "w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(["seconds", *(":".join(map(str, column)) for column in like.columns)])
        writer.writerows([at, *row] for at, row in zip(like.seconds, rows, strict=True))


def _parse(lines: Iterator[list[str]]) -> DemandTrace:
    """Parse the cells of a trace file: a header, then one row per time. Raises `BadDocument`."""
    first, *names = next(lines, [""])
    # Trailing commas leave empty cells, which are ignored.
    while names and not names[-1]:
        names.pop()
    if first.lower() != "seconds" or not 1 <= len(names) <= _COLUMNS_MAX:
        raise BadDocument(
            f"the header must be `seconds`, then 1 to {_COLUMNS_MAX} columns such as n1:0:job1"
        )
    columns = tuple(map(_column, names))
    # The first two fields of a column are its node and its GPU.
    if len({column[:2] for column in columns}) < len(columns):
        raise BadDocument("the header names a GPU twice")

    seconds: list[float] = []
    rows = []
    for at, *cells in lines:
        if len(cells) < len(names) or any(cells[len(names) :]):
            raise BadDocument(f"has {len(cells) + 1} columns; the header has {len(names) + 1}")
        seconds.append(_number(at, "seconds", 1e11))
        _check_spacing(seconds)
        rows.append(tuple(map(_number, cells, names, strict=False)))
    if len(rows) < 2:
        raise BadDocument("at least two rows must follow the header")
    return DemandTrace(columns=columns, seconds=tuple(seconds), rows=tuple(rows))


def _column(name: str) -> TraceColumn:
    match [part.strip() for part in name.split(":")]:
        case [node, gpu, job] if (
            node[:1].isalnum() and job and name.isprintable() and gpu.isdecimal() and len(gpu) < 4
        ):
            return TraceColumn(node, int(gpu), job)
        case _:
            raise BadDocument(f"column {shortened(name)!r} is not NODE:GPU:JOB, such as n1:0:job1")


def _number(cell: str, name: str, highest: float = _WATTS_MAX) -> float:
    try:
        number = float(cell)
    except ValueError:
        number = math.nan
    if not 0 <= number <= highest:
        raise BadDocument(
            f"{shortened(cell)!r} in column {shortened(name)} is not a number from 0 to "
            f"{highest:.0f}; write it with a decimal point and no unit"
        )
    return number


def _check_spacing(seconds: Sequence[float]) -> None:
    if len(seconds) < 2:
        return
    step = seconds[-1] - seconds[-2]
    first = seconds[1] - seconds[0]
    if step <= 0 or abs(step - first) > _JITTER_RATIO * first:
        raise BadDocument(f"{seconds[-1]:g} s follows {seconds[-2]:g} s; times must rise evenly")

"""Renders the results of a metrics history query as an export stream or as JSON series.

The *legacy* format is the export of esnode-core, this project's predecessor.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby, islice, pairwise

from esnode.insights.history.query import Point, Query
from esnode.insights.history.series import split_key
from esnode.model.documents.history import HistorySeries, SeriesSummary

POINTS_MAX = 200_000
_LINES_PER_PIECE = 1000
Reduce = Callable[[list[float]], float]


class TooManyPoints(Exception):
    """A JSON result would exceed `POINTS_MAX`."""


def export(query: Query, *, is_openmetrics: bool) -> Iterator[bytes]:
    """Yield the export in pieces: OpenMetrics, or esnode-core's `series milliseconds value`."""
    lines = _openmetrics_lines(query) if is_openmetrics else _legacy_lines(query)
    while piece := "".join(islice(lines, _LINES_PER_PIECE)):
        yield piece.encode()


def _openmetrics_lines(query: Query) -> Iterator[str]:
    for key, points in query.series():
        for at_ms, value in points:
            yield f"{key} {value!r} {at_ms // 1000}.{at_ms % 1000:03}\n"
    yield "# EOF\n"


def _legacy_lines(query: Query) -> Iterator[str]:
    separator = ""  # this format has no final newline
    for key, points in query.series():
        for at_ms, value in points:
            yield f"{separator}{key} {at_ms} {value:.6f}"
            separator = "\n"


def mean_of(values: list[float]) -> float:
    """Return the arithmetic mean."""
    return sum(values) / len(values)


def summarize(
    query: Query,
    *,
    step_ms: int,
    is_rate: bool,
    reduce: Callable[[str], Reduce] = lambda name: mean_of,
) -> Iterator[HistorySeries]:
    """Yield each series that has data, with one point per step unless `step_ms` is 0.

    `reduce` returns, for a metric's name, the function that combines the samples of a step.
    """
    remaining = POINTS_MAX
    for key, samples in query.series():
        name, labels = split_key(key)
        summary = _Summary()
        values = map(summary.add, rates(samples) if is_rate else samples)
        reduced = _per_step(values, query.from_ms, step_ms, reduce(name)) if step_ms else values
        points = list(islice(reduced, remaining + 1))
        remaining -= len(points)
        if remaining < 0:
            raise TooManyPoints
        if points:
            yield {"name": name, "labels": labels, **summary.describe(), "points": points}


def rates(points: Iterable[Point]) -> Iterator[Point]:
    """Yield a counter's increase per second. The rate across a counter reset is unknown."""
    for (before_ms, before), (at_ms, value) in pairwise(points):
        if value >= before:
            yield at_ms, (value - before) * 1000 / (at_ms - before_ms)


def _per_step(
    points: Iterable[Point], from_ms: int, step_ms: int, reduce: Reduce
) -> Iterator[Point]:
    for step, group in groupby(points, lambda point: (point[0] - from_ms) // step_ms):
        yield from_ms + step * step_ms, reduce([value for _, value in group])


class _Summary:
    """Statistics of the raw samples, so that averaging hides no spike."""

    def __init__(self) -> None:
        self._low = math.inf
        self._high = -math.inf
        self._sum = 0.0
        self._last = 0.0
        self._count = 0

    def add(self, point: Point) -> Point:
        """Count a point and return it, so that this can be mapped over a stream."""
        _, value = point
        self._last = value
        self._low = min(self._low, value)
        self._high = max(self._high, value)
        self._sum += value
        self._count += 1
        return point

    def describe(self) -> SeriesSummary:
        mean = self._sum / self._count
        return {"min": self._low, "mean": mean, "max": self._high, "last": self._last}

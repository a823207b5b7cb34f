"""Reads the node's metrics history from SQLite. Every method blocks.

Recent samples are in the *head*, a table with one row per time, in which each series has a fixed
position. Older samples are in *blocks*, which have one compressed *chunk* of values per series.

A query holds no transaction while its results are consumed, so a slow client cannot make the
write-ahead log grow.
"""

import math
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from esnode.insights.history.database import connect, head_columns, transaction, unpack
from esnode.insights.history.series import Selector

Point = tuple[int, float]
"""Unix milliseconds and a value."""


class _Block(NamedTuple):
    first_ms: int
    last_ms: int
    id: int | None
    """None for the head."""


class _Series(NamedTuple):
    key: str
    id: int
    position: int | None
    """In the rows of the head; None if the head lacks the series."""


class Query:
    """The selected series between two inclusive times, as of the query's creation."""

    def __init__(
        self, folder: Path, selectors: Sequence[Selector], from_ms: int, to_ms: int
    ) -> None:
        self._folder = folder
        self.from_ms = from_ms
        self.to_ms = to_ms
        with closing(connect(folder)) as db, transaction(db, "DEFERRED"):
            self.known_names: set[str] = set()
            """All recorded metrics, selected or not."""
            self._series: list[_Series] = []
            for key, series_id, position in db.execute("SELECT key, id, position FROM series"):
                self.known_names.add(key.partition("{")[0])
                if any(selector.matches(key) for selector in selectors):
                    self._series.append(_Series(key, series_id, position))
            bounds = (from_ms, to_ms)
            self._head: dict[int, bytes] = dict(
                db.execute("SELECT * FROM head WHERE at_ms BETWEEN ? AND ?", bounds)
            )
            rows = db.execute(
                "SELECT first_ms, last_ms, id FROM block WHERE last_ms >= ? AND first_ms <= ?",
                bounds,
            )
            self._blocks = [_Block(*row) for row in rows]
        if self._head:
            self._blocks.append(_Block(min(self._head), max(self._head), None))
        self._blocks.sort(key=lambda block: block.first_ms)
        self._series.sort(key=lambda series: series.key.partition("{"))  # keeps families together

    def series(self) -> Iterator[tuple[str, Iterator[Point]]]:
        """Yield each key with its points in time order; read them before the next series."""
        positions = [position for _, _, position in self._series if position is not None]
        columns = head_columns(list(self._head.values()), positions)
        with closing(connect(self._folder)) as db:
            for key, series_id, position in self._series:
                head_values = () if position is None else next(columns)
                yield key, self._points(db, series_id, head_values)

    def skip_empty_start(self) -> None:
        """Move `from_ms` forward to the first sample of any selected series."""
        firsts = [at_ms for _, points in self.series() for at_ms, _ in islice(points, 1)]
        self.from_ms = min(firsts, default=self.from_ms)

    def _points(
        self, db: sqlite3.Connection, series_id: int, head_values: Sequence[float]
    ) -> Iterator[Point]:
        pending: dict[int, float] = {}  # merges blocks that overlap
        for block in self._blocks:
            # Blocks are sorted by their start, so no later block has these times.
            for at_ms in sorted(at_ms for at_ms in pending if at_ms < block.first_ms):
                yield at_ms, pending.pop(at_ms)
            samples = (
                zip(self._head, head_values, strict=False)
                if block.id is None
                else _read_chunk(db, block.id, series_id)
            )
            pending |= {
                int(at): value
                for at, value in samples
                if self.from_ms <= at <= self.to_ms and math.isfinite(value)
            }
        yield from sorted(pending.items())


def _read_chunk(db: sqlite3.Connection, block: int, series: int) -> Iterable[tuple[float, float]]:
    row = db.execute(
        "SELECT coalesce(chunk.times, block.times), data FROM chunk JOIN block ON block.id = block "
        "WHERE block = ? AND series = ?",
        (block, series),
    ).fetchone()
    if row is None:
        return ()
    times, values = row
    return zip(unpack(times), unpack(values), strict=False)

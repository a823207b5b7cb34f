"""Writes the node's metrics history to SQLite, and enforces its limits. Every method blocks.

A *tick* is one sample of every series. New ticks go into the *head*, a table with one row per tick,
in which each series has a fixed *position*. A full head is *sealed*: transposed into an immutable
*block*, which has one compressed *chunk* of values per series.
"""

import math
import shutil
from array import array
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from esnode.insights.history.database import HistoryError, connect, head_columns, pack, transaction
from esnode.insights.history.series import series_key, split_key

MIB = 1024**2
SERIES_MAX = 20_000
"""Per block; further series are not recorded."""
HEAD_TICKS_MAX = 720
HEAD_SPAN_MS = 3_600_000
RESERVE_BYTES = 512 * MIB
"""Left free for the power ledger and job journal; a quarter of a smaller filesystem."""

Chunk = tuple[str, bytes | None, bytes]
"""A series key, its own packed timestamps if any, and its packed values."""


class HistoryStore:
    """An open history. Only one process may `append`. After an error, close and reopen it.

    `append` adds a row to the head, and seals a full head into a block; `database` describes both.
    `prune` deletes whole blocks. Writes are refused while the history is at its size limit, or
    while they would use the disk space that the agent's own state needs.
    """

    def __init__(self, folder: Path, bytes_max: int) -> None:
        self._folder = folder
        # Sealing briefly holds the head, its chunks, and the chunks' copy in the write-ahead log.
        headroom_bytes = min(bytes_max // 2, 32 * MIB)
        self._data_bytes_max = bytes_max - headroom_bytes
        self._head_bytes_max = headroom_bytes // 4
        self._db = connect(folder, create=True)
        self.dropped_series = 0
        """Series that the last tick left out because of `SERIES_MAX`."""
        try:
            self._load_head()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the database."""
        self._db.close()

    def append(self, at_ms: int, samples: Iterable[tuple[str, float]]) -> None:
        """Persist one tick of (series in exposition syntax, value)."""
        self._check_space()
        if self._times and not self._fits_head(at_ms):
            self.seal()
        row = array("d", [math.nan]) * self._width
        self.dropped_series = 0
        with transaction(self._db):
            for text, value in samples:
                position = self._positions.get(text)
                if position is None:
                    if (position := self._assign_position(text)) is None:
                        self.dropped_series += 1
                        continue
                    row.extend([math.nan] * (self._width - len(row)))
                row[position] = value
            data = pack(row, level=1)
            self._db.execute("INSERT INTO head VALUES (?, ?)", (at_ms, data))
        self._times.append(at_ms)
        self._head_bytes += len(data)

    def seal(self) -> None:
        """Turn the head into a block, atomically."""
        db = self._db
        with transaction(db):
            rows = [data for (data,) in db.execute("SELECT data FROM head ORDER BY at_ms")]
            positions = dict(db.execute("SELECT key, position FROM series WHERE position NOTNULL"))
            columns = zip(positions, head_columns(rows, list(positions.values())), strict=True)
            db.execute("DELETE FROM head")
            db.execute("UPDATE series SET position = NULL")
            chunks = ((key, None, pack(values)) for key, values in columns)
            self._insert_block(self._times[0], self._times[-1], chunks, times=pack(self._times))
        self._release_pages()
        self._load_head()

    def import_block(
        self, source: str, series: Mapping[str, tuple[Sequence[float], Sequence[float]]]
    ) -> bool:
        """Add (ascending timestamps, values) by series key; False if `source` is already there."""
        if self._db.execute("SELECT 1 FROM block WHERE source = ?", (source,)).fetchone():
            return False
        chunks = [(key, pack(times), pack(values)) for key, (times, values) in series.items()]
        self._check_space(sum(len(times) + len(values) for _, times, values in chunks))
        first_ms = int(min(times[0] for times, _ in series.values()))
        last_ms = int(max(times[-1] for times, _ in series.values()))
        with transaction(self._db):
            self._insert_block(first_ms, last_ms, chunks, source=source)
        return True

    def prune(self, cutoff_ms: int) -> None:
        """Delete the oldest blocks while they end before the cutoff or history is too large."""
        db = self._db
        while oldest := db.execute("SELECT id, last_ms FROM block ORDER BY 2 LIMIT 1").fetchone():
            block, last_ms = oldest
            if last_ms >= cutoff_ms and self.size_bytes() <= self._data_bytes_max:
                break
            with transaction(db):
                db.execute("DELETE FROM chunk WHERE block = ?", (block,))
                db.execute("DELETE FROM block WHERE id = ?", (block,))
                db.execute(
                    "DELETE FROM series WHERE position ISNULL AND NOT EXISTS "
                    "(SELECT 1 FROM block WHERE block.last_ms <= series.last_ms)"
                )
            self._release_pages()
        if self._times and (self._times[0] < cutoff_ms or self.size_bytes() > self._data_bytes_max):
            self._check_disk()
            self.seal()  # the next call can then delete the head's data too

    def newest_unix_seconds(self) -> float | None:
        """Return the time of the sample that was stored last; None if there is none."""
        block = self._db.execute("SELECT last_ms FROM block ORDER BY id DESC LIMIT 1").fetchone()
        times = self._times or block
        return times[-1] / 1000 if times else None

    def size_bytes(self) -> int:
        """Return the size of the database, without its write-ahead log."""
        (pages,) = self._db.execute("PRAGMA page_count").fetchone()
        (page_bytes,) = self._db.execute("PRAGMA page_size").fetchone()
        return int(pages * page_bytes)

    def _load_head(self) -> None:
        sizes = dict(self._db.execute("SELECT at_ms, length(data) FROM head ORDER BY at_ms"))
        self._times: list[int] = list(sizes)
        self._head_bytes: int = sum(sizes.values())
        self._width: int = self._db.execute("SELECT count(position) FROM series").fetchone()[0]
        """The number of series in the head, and so the length of a new row."""
        self._positions: dict[str, int] = {}
        """A cache of each series' position, by its text in the exposition."""

    def _fits_head(self, at_ms: int) -> bool:
        """Whether a tick can join the head. A clock that has stepped back starts a new head."""
        return (
            self._times[-1] < at_ms < self._times[0] + HEAD_SPAN_MS
            and len(self._times) < HEAD_TICKS_MAX
            and self._head_bytes < self._head_bytes_max
        )

    def _assign_position(self, text: str) -> int | None:
        """Return a series' position in the head's rows, adding one if needed; None if it
        is full.
        """
        if len(self._positions) >= SERIES_MAX:
            return None
        key = series_key(*split_key(text))
        self._db.execute("INSERT OR IGNORE INTO series (key) VALUES (?)", (key,))
        self._width += self._db.execute(
            "UPDATE series SET position = ? WHERE key = ? AND position ISNULL", (self._width, key)
        ).rowcount
        cursor = self._db.execute("SELECT position FROM series WHERE key = ?", (key,))
        self._positions[text] = cursor.fetchone()[0]
        return self._positions[text]

    def _insert_block(
        self,
        first_ms: int,
        last_ms: int,
        chunks: Iterable[Chunk],
        *,
        source: str | None = None,
        times: bytes | None = None,
    ) -> None:
        block = self._db.execute(
            "INSERT INTO block VALUES (NULL, ?, ?, ?, ?)", (first_ms, last_ms, source, times)
        ).lastrowid
        for key, own_times, data in chunks:
            self._db.execute(
                "INSERT INTO series (key, last_ms) VALUES (?, ?) "
                "ON CONFLICT (key) DO UPDATE SET last_ms = max(last_ms, excluded.last_ms)",
                (key, last_ms),
            )
            self._db.execute(
                "INSERT INTO chunk SELECT ?, id, ?, ? FROM series WHERE key = ?",
                (block, own_times, data, key),
            )

    def _release_pages(self) -> None:
        self._db.executescript("PRAGMA incremental_vacuum; PRAGMA wal_checkpoint(TRUNCATE)")

    def _check_disk(self, added_bytes: int = 0) -> None:
        disk = shutil.disk_usage(self._folder)
        reserve_bytes = min(RESERVE_BYTES, disk.total // 4)
        if disk.free - 2 * (self._head_bytes + added_bytes) < reserve_bytes:
            raise HistoryError(
                f"the disk is nearly full, and its last {reserve_bytes / MIB:.0f} MiB are left "
                "for the agent's state; free some space"
            )

    def _check_space(self, added_bytes: int = 0) -> None:
        self._check_disk(added_bytes)
        if self.size_bytes() + added_bytes > self._data_bytes_max:
            raise HistoryError("the size limit is reached; raise local_tsdb_max_disk_mb")

"""The on-disk format of the metrics history: SQLite tables of zlib-compressed float arrays.

Each tick is one row of `head`, in which a series has a fixed position and NaN is a gap. A full head
is transposed into an immutable block with one chunk per series. Blocks can overlap in time after a
clock step or an import.
"""

import math
import os
import sqlite3
import zlib
from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from esnode.config import Config

FILE_NAME = "history.sqlite3"
FORMAT_VERSION = 1
_SCHEMA = f"""
PRAGMA auto_vacuum = INCREMENTAL;
PRAGMA journal_mode = WAL;
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS series (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    key TEXT NOT NULL UNIQUE,
    position INTEGER,                   -- in the rows of head; NULL if absent there
    last_ms INTEGER NOT NULL DEFAULT 0  -- end of the newest block that has the series
);
CREATE TABLE IF NOT EXISTS head (at_ms INTEGER PRIMARY KEY, data BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS block (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    first_ms INTEGER NOT NULL,
    last_ms INTEGER NOT NULL,
    source TEXT UNIQUE,                 -- digest of the imported file
    times BLOB
);
CREATE INDEX IF NOT EXISTS block_age ON block (last_ms);
CREATE TABLE IF NOT EXISTS chunk (
    block INTEGER NOT NULL,
    series INTEGER NOT NULL,
    times BLOB,                         -- NULL: those of the block
    data BLOB NOT NULL,
    UNIQUE (block, series)
);
PRAGMA user_version = {FORMAT_VERSION};
COMMIT;
"""


class HistoryError(Exception):
    """History cannot be read or written. The message says why."""


STORAGE_ERRORS = (HistoryError, sqlite3.Error, OSError)


def history_directory(config: Config, environment: Mapping[str, str]) -> Path:
    """Return the configured directory, or the XDG default."""
    data_home = environment.get("XDG_DATA_HOME", "")
    if not data_home.startswith("/"):
        data_home = f"{environment.get('HOME') or '~'}/.local/share"
    path = config.local_tsdb_path or f"{data_home}/esnode/tsdb"
    return Path(os.path.expanduser(path)).absolute()  # Path.expanduser raises without a home


def connect(folder: Path, *, create: bool = False) -> sqlite3.Connection:
    """Open the database in autocommit mode, for one thread at a time."""
    path = folder.absolute() / FILE_NAME
    if create:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    db = sqlite3.connect(
        f"{path.as_uri()}?mode={'rwc' if create else 'rw'}",
        uri=True,
        isolation_level=None,
        check_same_thread=False,
    )
    try:
        (version,) = db.execute("PRAGMA user_version").fetchone()
        if version > FORMAT_VERSION:
            raise HistoryError(
                f"format {version} is from a newer esnode; upgrade, or move this directory away"
            )
        if create and not version:
            db.executescript(_SCHEMA)
        db.executescript(
            "PRAGMA synchronous = NORMAL; PRAGMA cache_size = -256; "
            "PRAGMA wal_autocheckpoint = 64; PRAGMA journal_size_limit = 262144"
        )
    except BaseException:
        db.close()
        raise
    return db


@contextmanager
def transaction(db: sqlite3.Connection, mode: str = "IMMEDIATE") -> Iterator[None]:
    """Commit on success, and roll back on an exception."""
    db.execute(f"BEGIN {mode}")
    with db:
        yield


def pack(values: Iterable[float], level: int = 6) -> bytes:
    """Compress values or millisecond timestamps, losslessly."""
    return zlib.compress(array("d", values), level)


def unpack(blob: bytes) -> Sequence[float]:
    """Reverse `pack`. A blob that fails its checksum has no values, and so becomes a gap."""
    try:
        return array("d", zlib.decompress(blob))
    except zlib.error, TypeError, ValueError:
        return ()


def head_columns(rows: Sequence[bytes], positions: Sequence[int]) -> Iterator[Sequence[float]]:
    """Yield each position's values over time, transposing in batches to bound memory."""
    batch_size = max(128, len(positions) // 16)
    for start in range(0, len(positions), batch_size):
        batch = positions[start : start + batch_size]
        matrix = array("d")
        for row in map(unpack, rows):
            width = len(row)
            matrix.extend([row[index] if index < width else math.nan for index in batch])
        for column in range(len(batch)):
            yield matrix[column :: len(batch)]

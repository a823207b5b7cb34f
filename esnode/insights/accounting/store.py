"""The on-disk GPU usage of one node: an SQLite table with one row per consumer and hour.

A *consumer* is a workload, `IDLE` or `UNOBSERVED`. The file also holds the *position*: an opaque
record of how far the GPUs' energy counters are accounted. Usage and position are written in one
transaction, so that a crash neither loses energy nor counts it twice. All calls block.

The file has a random ID, and each of its hours has a *version* that rises when the hour's rows
change. A day's version is the highest of its hours. A peer's copy of the file has the same format,
but knows only the versions of the days.

The rollback journal, unlike a write-ahead log, allows reads on a full or read-only disk.
"""

import secrets
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.base.files import is_present
from esnode.insights.accounting.usage import (
    DAY_HOURS,
    FIELDS,
    FREE_KINDS,
    HOUR_SECONDS,
    HOURS_MAX,
    IDLE,
    UNOBSERVED,
    Bucket,
    Consumer,
    HourCost,
    HourEnergy,
    HourUsage,
    NodeCost,
    NodeEnergy,
    StoredRow,
    Usage,
    UsageFile,
    UsagePage,
    UsageQuery,
    UsageRow,
)
from esnode.insights.history.database import transaction

FILE_NAME = "usage.sqlite3"
DAMAGED_SUFFIX = ".damaged"
DAMAGED = f"{FILE_NAME} was damaged, and was renamed to .damaged"
FORMAT_VERSION = 1
BYTES_MAX = 64 * 1024**2
PAGE_ROWS = 1000
"""At most 7 MB with the longest names; a peer's answer may have 16 MiB."""
_KEY = "kind, id, hour, user, currency"
_SCHEMA = f"""
PRAGMA auto_vacuum = FULL;
BEGIN IMMEDIATE;
CREATE TABLE usage (
    hour INTEGER, kind TEXT, id TEXT, name TEXT, user TEXT, currency TEXT,
    {", ".join(f"{name} REAL NOT NULL DEFAULT 0" for name in FIELDS)},
    PRIMARY KEY ({_KEY})
) WITHOUT ROWID;
CREATE INDEX usage_hour ON usage (hour);
CREATE TABLE position (id INTEGER PRIMARY KEY, data BLOB NOT NULL);
PRAGMA user_version = {FORMAT_VERSION};
COMMIT;
"""
_INCREMENTS = ", ".join(f"{name} = {name} + excluded.{name}" for name in FIELDS)
_ADD = f"""
INSERT INTO usage (hour, kind, id, name, user, currency, {", ".join(FIELDS)})
VALUES ({", ".join("?" * (6 + len(FIELDS)))})
ON CONFLICT ({_KEY}) DO UPDATE SET {_INCREMENTS}
"""
_LATER_TABLES = (
    "node_energy (hour INTEGER PRIMARY KEY, joules REAL, estimated_joules REAL)",
    # The cost has its own table, because older agents fill `node_energy` without naming columns.
    """node_cost (
        hour INTEGER, currency TEXT, joules REAL, cost REAL, PRIMARY KEY (hour, currency)
    ) WITHOUT ROWID""",
    "versions (hour INTEGER PRIMARY KEY, version INTEGER NOT NULL)",
)
"""Added on demand, because older files have the same format version without these tables."""
_HOURLY_TABLES = ("usage", "node_energy", "node_cost", "versions")
_VERSION_TRIGGER = """
CREATE TRIGGER {table}_{change} AFTER {change} ON {table} BEGIN
    UPDATE file SET revision = revision + 1;
    INSERT INTO versions VALUES (NEW.hour, (SELECT revision FROM file))
    ON CONFLICT (hour) DO UPDATE SET version = excluded.version;
END
"""
"""A trigger also notes the changes that an older agent makes after a rollback."""
_COPY = f"""
INSERT INTO usage (hour, kind, id, name, user, currency, account, {", ".join(FIELDS)})
VALUES ({", ".join("?" * (7 + len(FIELDS)))})
"""
_ADD_COST = """
INSERT INTO node_cost VALUES (?, ?, ?, ?) ON CONFLICT (hour, currency) DO UPDATE SET
joules = joules + excluded.joules, cost = cost + excluded.cost
"""
_ADD_NODE = """
INSERT INTO node_energy VALUES (?, ?, ?) ON CONFLICT (hour) DO UPDATE SET
joules = joules + excluded.joules, estimated_joules = estimated_joules + excluded.estimated_joules
"""
_SET_ACCOUNT = "UPDATE usage SET account = ? WHERE kind = ? AND id = ? AND account = ''"
_IN_CURRENCY = {  # usage that was priced in another currency counts as not priced
    "charge": "charge * (currency = :currency)",
    "charged_seconds": "charged_seconds * (currency = :currency)",
    "cost": "cost * (currency = :currency)",
    "unpriced_joules": "CASE currency WHEN :currency THEN unpriced_joules ELSE joules END",
}
_CATEGORY = f"CASE WHEN kind IN ('{IDLE}', '{UNOBSERVED}') THEN kind ELSE '' END"
_GROUPS = {
    "job": "kind, id",
    "user": f"{_CATEGORY}, user",
    "account": f"{_CATEGORY}, {{account}}",
    "day": f"{_CATEGORY}, date(hour * {HOUR_SECONDS}, 'unixepoch')",
}
"""The two SQL expressions to group by, for each `UsageQuery.by`. They must match
`UsageQuery.group_of`.
"""


class StoreError(Exception):
    """The file cannot be read or written. The message says why."""


class UsageLost(StoreError):
    """The stored usage is gone. The next write starts a new file."""


class StoredDays(NamedTuple):
    """What a usage file has."""

    file: str
    """The file's ID."""
    versions: dict[int, int]
    """By day since the Unix epoch."""


class DayChange(NamedTuple):
    """A newer version of one day of a copy."""

    day: int
    version: int
    rows: Iterable[StoredRow]
    is_whole: bool
    """Otherwise `rows` has only the hours that have changed."""


class UsageStore:
    """One node's usage file, or a copy of it. One thread at a time may call it.

    Each call opens the file anew, so a deleted or damaged file is noticed and reported as
    `UsageLost`. New columns and tables are added on demand, and older agents ignore them, so the
    format version need not change.
    """

    def __init__(self, folder: Path, bytes_max: int = BYTES_MAX, *, name: str = FILE_NAME) -> None:
        self._path = folder.absolute() / name
        self._damaged_path = self._path.with_name(name + DAMAGED_SUFFIX)
        # Chosen in advance, so that a report can match unwritten usage with its later copy.
        self._next_id = secrets.token_hex(16)
        self._bytes_max = bytes_max
        self._pruned_hour: int | None = None
        self._has_tables = False

    def damaged_unix_seconds(self) -> float | None:
        """Return when the file that was set aside was last written; None if there is none."""
        try:
            return self._damaged_path.stat().st_mtime
        except OSError:
            return None

    def position(self) -> bytes | None:
        """Return the position that the last `add` stored."""
        with self._open() as db:
            row = db and db.execute("SELECT data FROM position").fetchone()
            return bytes(row[0]) if row else None

    def add(
        self,
        usage: Mapping[Bucket, Usage],
        position: bytes,
        *,
        renamed: Mapping[tuple[str, str], Consumer] | None = None,
        node_energy: Mapping[int, NodeEnergy] | None = None,
        node_costs: Mapping[tuple[int, str], NodeCost] | None = None,
        accounts: Mapping[tuple[str, str], str] | None = None,
    ) -> None:
        """Add usage and replace the position, both or neither, and delete the oldest hours.

        `renamed` moves the stored rows of a kind and ID to a consumer. `node_energy` is by hour,
        and `node_costs` by hour and currency.
        """
        rows = (
            (bucket.hour, *bucket.consumer, bucket.currency, *msgspec.structs.astuple(amounts))
            for bucket, amounts in usage.items()
        )
        with self._open(create=True) as db:
            assert db is not None
            with transaction(db):
                _extend_schema(db)
                if is_new := not _has_table(db, "file"):
                    _start_versions(db, self._next_id)
                for key, consumer in (renamed or {}).items():
                    _rename(db, key, consumer)
                db.executemany(_ADD, rows)
                for key, account in (accounts or {}).items():
                    db.execute(_SET_ACCOUNT, (account, *key))
                for hour, energy in (node_energy or {}).items():
                    db.execute(_ADD_NODE, (hour, energy.joules, energy.estimated_joules))
                for (hour, currency), priced in (node_costs or {}).items():
                    db.execute(_ADD_COST, (hour, currency, priced.joules, priced.cost))
                db.execute("REPLACE INTO position VALUES (0, ?)", (position,))
                self._prune(db)
            if is_new:
                self._next_id = secrets.token_hex(16)

    def days(self) -> StoredDays:
        """Return the version of each day. A file that only older agents have written has none."""
        with self._open() as db:
            return self._days(db)

    def read_day(self, day: int, base: int = 0) -> tuple[StoredDays, list[StoredRow]]:
        """Return the versions, and the rows of a day's hours that are newer than version `base`."""
        with self._open() as db:
            days = self._days(db)
            if db is None or day not in days.versions:
                return days, []
            where = (
                f"WHERE hour IN (SELECT hour FROM versions WHERE version > {base} "
                f"AND hour >= {day * DAY_HOURS} AND hour < {(day + 1) * DAY_HOURS})"
            )
            columns = f"hour, kind, id, name, user, currency, account, {', '.join(FIELDS)}"
            rows: list[StoredRow] = [
                HourUsage(row[0], Consumer(*row[1:5]), row[5], row[6], Usage(*row[7:]))
                for row in db.execute(f"SELECT {columns} FROM usage {where}")
            ]
            rows += (HourEnergy(*row) for row in db.execute(f"SELECT * FROM node_energy {where}"))
            rows += (HourCost(*row) for row in db.execute(f"SELECT * FROM node_cost {where}"))
            return days, rows

    def update_copy(
        self, position: bytes, change: DayChange | None = None, *, first_day: int = 0
    ) -> None:
        """Replace the position and a day of a copy, both or neither.

        The days before `first_day` are deleted.
        """
        with self._open(create=True) as db:
            assert db is not None
            with transaction(db):
                _extend_schema(db)
                _delete_hours(db, 0, first_day * DAY_HOURS)
                if change is not None:
                    _replace_day(db, change)
                db.execute("REPLACE INTO position VALUES (0, ?)", (position,))

    def _days(self, db: sqlite3.Connection | None) -> StoredDays:
        sql = f"SELECT hour / {DAY_HOURS}, MAX(version) FROM versions GROUP BY 1"
        versions = dict(db.execute(sql)) if db and _has_table(db, "versions") else {}
        return StoredDays(self._file_id(db), versions)

    def _file_id(self, db: sqlite3.Connection | None) -> str:
        if db is None or not _has_table(db, "file"):
            return self._next_id
        return str(db.execute("SELECT id FROM file").fetchone()[0])

    def page(self, query: UsageQuery, currency: str) -> UsagePage:
        """Return the sums of the next groups, in the order of their keys."""
        group = _GROUPS.get(query.by, f"{_CATEGORY}, ''")
        # A unary plus stops SQLite from using the index on `hour`. A page of jobs is then read
        # along the primary key, which is already in page order.
        hour = "+hour" if query.by == "job" else "hour"
        sql = f"""
            SELECT {group}, IFNULL(MAX(NULLIF(name, id)), MAX(name)), MAX(user), {{sums}}
            FROM usage WHERE {hour} >= :start AND {hour} < :stop AND :job IN ('', id, name)
                {f"AND ({group}) > (:kind, :key)" if query.after else ""}
            GROUP BY 1, 2 ORDER BY 1, 2 LIMIT {PAGE_ROWS}
        """
        kind, key = query.after or ("", "")
        values = {"start": query.hours.start, "stop": query.hours.stop, "job": query.job}
        values |= {"currency": currency, "kind": kind, "key": key}
        with self._open() as db:
            if db is None:
                return UsagePage(file=UsageFile(self._file_id(db)))
            terms = _IN_CURRENCY | dict.fromkeys(_missing_columns(db), "0")
            # Free time is covered in any currency, also in rows from before there were charges.
            terms["charged_seconds"] = (
                f"CASE WHEN kind IN {FREE_KINDS} THEN gpu_seconds "
                f"ELSE {terms['charged_seconds']} END"
            )
            sums = ", ".join(f"TOTAL({terms.get(name, name)})" for name in FIELDS)
            account = "''" if _missing_columns(db, ["account"]) else "account"
            found = db.execute(sql.format(sums=sums, account=account), values).fetchall()
            return UsagePage(
                rows=[
                    UsageRow(Consumer(kind, key, name, user), Usage(*totals))
                    for kind, key, name, user, *totals in found
                ],
                last=found[-1][:2] if len(found) == PAGE_ROWS else None,
                first_hour=db.execute("SELECT MIN(hour) FROM usage").fetchone()[0],
                node_energy=_node_energy(db, query.hours),
                node_cost=_node_cost(db, query.hours, currency),
                file=UsageFile(self._file_id(db)),
            )

    def _prune(self, db: sqlite3.Connection) -> None:
        """Delete the oldest hours beyond `HOURS_MAX`, and beyond the size limit."""
        (newest,) = db.execute("SELECT MAX(hour) FROM usage").fetchone()
        if newest != self._pruned_hour:
            # Not a subquery: some SQLite versions return a row there for too large an offset.
            hours = "SELECT DISTINCT hour FROM usage ORDER BY hour DESC LIMIT 1 OFFSET ?"
            if expired := db.execute(hours, (HOURS_MAX,)).fetchone():
                db.execute("DELETE FROM usage WHERE hour <= ?", expired)
            self._pruned_hour = newest
        db.execute(
            "DELETE FROM node_energy WHERE hour NOT IN "
            f"(SELECT hour FROM node_energy ORDER BY hour DESC LIMIT {HOURS_MAX})"
        )
        db.execute("DELETE FROM node_cost WHERE hour < (SELECT MIN(hour) FROM node_energy)")
        while _used_bytes(db) > self._bytes_max:
            deleted = db.execute("DELETE FROM usage WHERE hour = (SELECT MIN(hour) FROM usage)")
            if not deleted.rowcount:
                break
        db.execute(
            f"DELETE FROM versions WHERE hour < (SELECT MIN(hour) - MIN(hour) % {DAY_HOURS} FROM "
            "(SELECT MIN(hour) AS hour FROM usage UNION SELECT MIN(hour) FROM node_energy))"
        )

    @contextmanager
    def _open(self, *, create: bool = False) -> Iterator[sqlite3.Connection | None]:
        """Yield None if nothing is stored yet. A damaged file is set aside."""
        try:
            is_empty = not (is_present(self._path) and self._path.stat().st_size)
            # The file had tables at the last access, so usage has been lost since.
            if self._has_tables and is_empty and self._path.parent.exists():
                self._has_tables = False
                raise UsageLost(f"{FILE_NAME} was deleted or emptied")
            if create and not is_present(self._path):
                self._path.touch(mode=0o600)
            if not is_present(self._path):
                yield None
                return

            # `mode=rw` keeps SQLite from creating the file. `user_version` is 0 without tables.
            uri = f"{self._path.as_uri()}?mode=rw"
            with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as db:
                (version,) = db.execute("PRAGMA user_version").fetchone()
                if version > FORMAT_VERSION:
                    raise StoreError(f"{FILE_NAME} has format {version}, from a newer esnode")
                if create and not version:
                    db.executescript(_SCHEMA)
                db.executescript("PRAGMA temp_store = MEMORY; PRAGMA synchronous = NORMAL")
                self._has_tables = bool(create or version)
                yield db if self._has_tables else None
        except OSError as error:
            raise StoreError(f"{FILE_NAME}: {error.strerror}") from None
        except sqlite3.Error as error:
            # The low byte of an extended result code is the primary code.
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB) and self._set_aside():
                self._has_tables = False
                raise UsageLost(DAMAGED) from None
            raise StoreError(f"{FILE_NAME}: {error}") from None

    def _set_aside(self) -> bool:
        try:
            self._path.replace(self._damaged_path)
        except OSError:
            return False
        return True


def _missing_columns(db: sqlite3.Connection, names: Sequence[str] = FIELDS) -> list[str]:
    """Return the fields that are newer than the file."""
    present = {name for _, name, *_ in db.execute("PRAGMA table_info(usage)")}
    return [name for name in names if name not in present]


def _has_table(db: sqlite3.Connection, name: str) -> bool:
    return bool(db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (name,)).fetchone())


def _extend_schema(db: sqlite3.Connection) -> None:
    """Add what is newer than the file. Older agents name each column of `usage` that they use."""
    for name in _missing_columns(db, (*FIELDS, "account")):
        kind = "TEXT NOT NULL DEFAULT ''" if name == "account" else "REAL NOT NULL DEFAULT 0"
        db.execute(f"ALTER TABLE usage ADD COLUMN {name} {kind}")
    for table in _LATER_TABLES:
        db.execute(f"CREATE TABLE IF NOT EXISTS {table}")


def _start_versions(db: sqlite3.Connection, file_id: str) -> None:
    """Give a node's own file its ID, and each of its hours a version."""
    db.execute("CREATE TABLE file (id TEXT NOT NULL, revision INTEGER NOT NULL)")
    db.execute("INSERT INTO file VALUES (?, 1)", (file_id,))
    for table in ("usage", "node_energy"):  # a cost changes only together with its energy
        db.execute(f"INSERT OR IGNORE INTO versions SELECT DISTINCT hour, 1 FROM {table}")
        for change in ("insert", "update"):
            db.execute(_VERSION_TRIGGER.format(table=table, change=change))


def _replace_day(db: sqlite3.Connection, change: DayChange) -> None:
    midnight = change.day * DAY_HOURS
    if change.is_whole:
        _delete_hours(db, midnight, midnight + DAY_HOURS)
    replaced = set()
    for row in change.rows:
        if not change.is_whole and row.hour not in replaced:
            _delete_hours(db, row.hour, row.hour + 1)
            replaced.add(row.hour)
        _insert(db, row)
    db.execute("REPLACE INTO versions VALUES (?, ?)", (midnight, change.version))


def _delete_hours(db: sqlite3.Connection, start: int, stop: int) -> None:
    for table in _HOURLY_TABLES:
        db.execute(f"DELETE FROM {table} WHERE hour >= ? AND hour < ?", (start, stop))


def _insert(db: sqlite3.Connection, row: StoredRow) -> None:
    if isinstance(row, HourUsage):
        amounts = msgspec.structs.astuple(row.usage)
        db.execute(_COPY, (row.hour, *row.consumer, row.currency, row.account, *amounts))
    else:
        sql = _ADD_NODE if isinstance(row, HourEnergy) else _ADD_COST
        db.execute(sql, msgspec.structs.astuple(row))


def _rename(db: sqlite3.Connection, key: tuple[str, str], consumer: Consumer) -> None:
    """Move the rows that were stored before the job's name was known."""
    where = "FROM usage WHERE kind = ? AND id = ? AND (id != ? OR name = id)"
    values = (*key, consumer.id)
    rows = db.execute(f"SELECT hour, currency, {', '.join(FIELDS)} {where}", values).fetchall()
    db.execute(f"DELETE {where}", values)
    db.executemany(_ADD, ((hour, *consumer, *rest) for hour, *rest in rows))


def _node_energy(db: sqlite3.Connection, hours: range) -> NodeEnergy | None:
    if not _has_table(db, "node_energy"):
        return None
    sql = "SELECT SUM(joules), SUM(estimated_joules) FROM node_energy WHERE hour >= ? AND hour < ?"
    joules, estimated_joules = db.execute(sql, (hours.start, hours.stop)).fetchone()
    return None if joules is None else NodeEnergy(joules, estimated_joules)


def _node_cost(db: sqlite3.Connection, hours: range, currency: str) -> NodeCost:
    if not _has_table(db, "node_cost"):
        return NodeCost()
    sql = (
        "SELECT TOTAL(joules), TOTAL(cost) FROM node_cost "
        "WHERE hour >= ? AND hour < ? AND currency = ?"
    )
    return NodeCost(*db.execute(sql, (hours.start, hours.stop, currency)).fetchone())


def _used_bytes(db: sqlite3.Connection) -> int:
    pages, free_pages, page_bytes = (
        int(db.execute(f"PRAGMA {name}").fetchone()[0])
        for name in ("page_count", "freelist_count", "page_size")
    )
    return (pages - free_pages) * page_bytes

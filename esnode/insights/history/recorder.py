"""Records what `/metrics` serves in the node's local metrics history.

A *tick* is one pass of the agent's telemetry loop. All disk work runs in a thread, so a tick never
waits for the disk.
"""

import math
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import structlog
import trio

from cluster.base import system
from esnode.base.expiry_file import StoredExpiryClock
from esnode.config import Config
from esnode.insights.history.database import FILE_NAME, HistoryError
from esnode.insights.history.store import MIB, HistoryStore
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics.model import HistoryStats

log = structlog.get_logger("esnode.history")

STALL_SECONDS = 30.0


class Recorder:
    """Appends the latest metrics to the store once per `scrape_interval`.

    `observe` runs on each tick and only wakes `run`, which calls `record` in a thread. A slow disk
    therefore leaves a gap in the history and never delays a tick. After an error the store is
    closed, and the next write opens it again.
    """

    def __init__(
        self, folder: Path, config: Config, latest: Callable[[], tuple[float, bytes]]
    ) -> None:
        """`latest` returns the Unix time and exposition text of the newest tick."""
        self.folder = folder
        self.interval_seconds = max(1.0, config.scrape_interval)
        self._retention_seconds = config.local_tsdb_retention_hours * 3600
        self._bytes_max = int(config.local_tsdb_max_disk_mb * MIB)
        self.is_foreign = False
        """The directory holds the history of another running agent."""
        self._latest = latest
        self._due = trio.Event()
        self._tick_seconds = -math.inf
        """The monotonic time of the latest tick that was due to be recorded."""
        self._writing_since = math.inf
        """The monotonic time of the tick that is being written; infinite between writes."""
        self._expiry: StoredExpiryClock | None = None
        self._store: HistoryStore | None = None
        self._resources = ExitStack()
        self._stats = HistoryStats()

    def stats(self) -> HistoryStats:
        """Return the outcome of the last write."""
        if self._tick_seconds - self._writing_since > STALL_SECONDS:
            return HistoryStats(error=f"{self.folder}: a write is stalled; check the disk")
        return self._stats

    def observe(self, snapshot: Snapshot) -> None:
        """Wake the writer if a sample is due. Ticks during a slow write become a gap."""
        # The half second keeps a tick that comes slightly early from being skipped.
        if snapshot.taken_at_seconds - self._tick_seconds > self.interval_seconds - 0.5:
            self._tick_seconds = snapshot.taken_at_seconds
            self._due.set()

    async def run(self) -> None:
        """Record until cancelled. Each tick is committed, so there is nothing to flush."""
        limiter = trio.CapacityLimiter(1)
        while True:
            await self._due.wait()
            self._due = trio.Event()
            self._writing_since = self._tick_seconds
            await trio.to_thread.run_sync(
                self.record,
                self._tick_seconds,
                *self._latest(),
                abandon_on_cancel=True,
                limiter=limiter,
            )
            self._writing_since = math.inf

    def record(self, monotonic_seconds: float, unix_seconds: float, exposition: bytes) -> None:
        """Write one tick. Blocks. A failure is reported in `stats`, and the next tick retries."""
        try:
            if self._store is None:
                self._store = self._open()
            store = self._store
            store.prune(self._cutoff_ms(store, monotonic_seconds, unix_seconds))
            store.append(round(unix_seconds * 1000), parse_exposition(exposition))
            stats = HistoryStats(size_bytes=store.size_bytes(), dropped_count=store.dropped_series)
        except Exception as error:  # a damaged file can yield any value; the agent must survive
            stats = HistoryStats(error=f"{self.folder}: {error}")
            self.close()
            if _is_damage(error):
                self._set_aside()
        if stats.error and stats.error != self._stats.error:
            log.warning("history_paused", detail=stats.error)
        elif self._stats.error and not stats.error:
            log.info("history_resumed")
        self._stats = stats

    def close(self) -> None:
        """Close the store and release its lock."""
        self._store = None
        self._resources.close()

    def _open(self) -> HistoryStore:
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        lock = self._resources.enter_context((self.folder / "lock").open("ab"))
        try:
            system.lock_file(lock.fileno())
        except BlockingIOError:
            self.is_foreign = True
            raise HistoryError("in use by another agent; change local_tsdb_path") from None
        self.is_foreign = False
        return self._resources.enter_context(closing(HistoryStore(self.folder, self._bytes_max)))

    def _cutoff_ms(self, store: HistoryStore, monotonic_seconds: float, unix_seconds: float) -> int:
        self._expiry = self._expiry or StoredExpiryClock(
            self.folder / "clock.json", newest_unix_seconds=store.newest_unix_seconds()
        )
        self._expiry.advance(monotonic_seconds, unix_seconds)
        return int(self._expiry.cutoff_unix_seconds(self._retention_seconds) * 1000)

    def _set_aside(self) -> None:
        """Keep the latest damaged database for recovery; the next tick starts a new one."""
        for suffix in ("-shm", "-wal", ""):
            with suppress(OSError):
                (self.folder / f"{FILE_NAME}{suffix}").replace(
                    self.folder / f"damaged.sqlite3{suffix}"
                )
        log.warning("history_damaged", moved_to=str(self.folder / "damaged.sqlite3"))


def parse_exposition(body: bytes) -> Iterator[tuple[str, float]]:
    """Yield the series and value of each line of the agent's own exposition."""
    for line in body.decode().split("\n"):
        if line and not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            yield series, float(value)


def _is_damage(error: Exception) -> bool:
    # The low byte of an extended result code is the primary code.
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    return code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)

"""Caches the latest snapshots for `/metrics`, `/status` and `/events`.

A slow reader skips snapshots; it never blocks the agent or other readers.

The agent takes a snapshot of its readings on every *tick*. A snapshot with new
readings is also an *event* of the `/events` stream, and gets the next number.
"""

import json
from collections import deque
from collections.abc import Callable, Sequence

import trio

from cluster.status.conditions import Condition
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics import Exposition

KEPT_EVENTS = 30
"""Snapshots that a reconnecting client can replay: 2.5 minutes at the default interval."""


class CachedSnapshot:
    """A published snapshot, with response bodies rendered on first use."""

    def __init__(
        self,
        *,
        number: int,
        snapshot: Snapshot,
        unix_seconds: float,
        expose: Callable[[], Exposition],
        describe: Callable[[], dict[str, object]],
        conditions: Sequence[Condition] = (),
    ) -> None:
        self.number = number
        """The event number; it does not advance on ticks without new readings."""
        self.snapshot = snapshot
        self.conditions = conditions
        self.unix_seconds = unix_seconds
        self._expose = expose
        self._describe = describe
        self._exposition: Exposition | None = None
        self._status: bytes | None = None

    @property
    def exposition(self) -> Exposition:
        """The metrics of this tick."""
        if self._exposition is None:
            self._exposition = self._expose()
        return self._exposition

    def withdraw_metrics(self) -> None:
        """Free the rendered metrics, which are served for the latest snapshot only."""
        self._exposition = None

    @property
    def status(self) -> bytes:
        """The status document of this tick, as JSON."""
        if self._status is None:
            document = self._describe()
            self._status = json.dumps(document, separators=(",", ":"), allow_nan=False).encode()
        return self._status


class SnapshotCache:
    """The latest snapshot and a short history for the event stream."""

    def __init__(self, *, run_id: str) -> None:
        self.run_id = run_id
        """Distinguishes event ids across agent restarts."""
        self.latest: CachedSnapshot | None = None
        self.posted_at_seconds: float | None = None
        """When the latest tick was posted, by trio's clock."""
        self.rest_seconds = 0.0
        """How much later than usual the next tick may come, because the agent rests."""
        self.scraped_at_seconds: float | None = None
        """When Prometheus last scraped the agent, by trio's clock."""
        self.is_closed = False
        self.event_clients = 0
        self._events: deque[CachedSnapshot] = deque(maxlen=KEPT_EVENTS)
        self._ticks_without_clients = KEPT_EVENTS
        """Ticks since an event stream client was last connected."""
        self._changed = trio.Event()

    def post(self, cached: CachedSnapshot) -> None:
        """Publish a snapshot and wake waiting readers."""
        self._ticks_without_clients = 0 if self.event_clients else self._ticks_without_clients + 1
        if self._ticks_without_clients > KEPT_EVENTS:
            self._events.clear()  # no client can resume any more; free the memory
        if not self._events or cached.number != self._events[-1].number:
            self._events.append(cached)
        if self.latest is not None:
            self.latest.withdraw_metrics()
        self.latest = cached
        self.rest_seconds = 0.0
        self.posted_at_seconds = trio.current_time()
        changed = self._changed
        self._changed = trio.Event()
        changed.set()

    def expect_rest(self, seconds: float) -> None:
        """Record how long the collectors will rest before their next round."""
        self.rest_seconds = seconds

    def record_scrape(self) -> None:
        """Record that the metrics were scraped just now."""
        self.scraped_at_seconds = trio.current_time()

    def close(self) -> None:
        """Wake all readers for shutdown."""
        self.is_closed = True
        self._changed.set()

    async def first(self) -> CachedSnapshot | None:
        """Return the latest snapshot, waiting for the first; None during shutdown."""
        while self.latest is None and not self.is_closed:
            await self._changed.wait()
        return self.latest

    async def newer(self, number: int) -> CachedSnapshot | None:
        """Return the latest event after `number`, waiting for one; None during shutdown."""
        while not self.is_closed:
            if self._events and self._events[-1].number > number:
                return self._events[-1]
            await self._changed.wait()
        return None

    def event_id(self, cached: CachedSnapshot) -> str:
        """The id that a client sends back as `Last-Event-ID`."""
        return f"{self.run_id}-{cached.number}"

    def number_of(self, event_id: str) -> int | None:
        """Parse a client's event id; None unless this agent process issued it."""
        run_id, _, text = event_id.rpartition("-")
        if run_id != self.run_id or not (text.isascii() and text.isdigit() and len(text) < 20):
            return None
        number = int(text)
        return number if self._events and number <= self._events[-1].number else None

    def after(self, number: int) -> tuple[CachedSnapshot, ...]:
        """Return the cached events after `number`."""
        return tuple(event for event in self._events if event.number > number)

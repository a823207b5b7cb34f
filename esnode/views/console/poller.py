"""Keeps the documents of the open screen current, without ever blocking the user interface.

A `Query` names one document of the agent. The `Poller` fetches the queries that the open screen
uses, in threads, stores the responses in the `Store`, and then calls `on_change` to redraw.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from esnode.base.clock import monotonic_seconds
from esnode.client import AgentRefused
from esnode.connection import ConnectionFailed
from esnode.views.console.backend import Backend
from esnode.views.console.store import DISCONNECTED, Query, Store
from esnode.views.overview.deadline import in_thread

BATCH_SECONDS = 0.15
"""Responses that arrive within this time are drawn together."""


async def in_background[T](call: Callable[[], T]) -> T:
    """Await a blocking call that must not delay the exit."""
    return await asyncio.wrap_future(in_thread(call))


class Poller:
    """Sends each used query at its interval, with at most one request in flight per query."""

    def __init__(self, backend: Backend, store: Store, on_change: Callable[[], None]) -> None:
        self._backend = backend
        self._store = store
        self._on_change = on_change
        self._used: set[Query[Any]] = set()
        self._wake = asyncio.Event()
        self._is_drawn = False
        """Whether the screen is up to date, so that a wake-up without a new response needs no
        redraw.
        """
        self.is_loaded = False
        """Whether a document or an error has been drawn for every query."""

    def subscribe(self, used: set[Query[Any]]) -> None:
        """Set the queries to poll."""
        self._backend.release(used)
        if used != self._used:
            self._used = used
            self.is_loaded = False
            self._is_drawn = True
            self._wake.set()

    def refresh(self) -> None:
        """Send all queries now."""
        for query in self._used:
            if not self._store.entries[query].is_pending:
                self._store.entries[query].requested_at = -inf
        self._wake.set()

    async def run(self) -> None:
        """Poll until cancelled."""
        store = self._store
        async with asyncio.TaskGroup() as requests:
            while True:
                now = monotonic_seconds()
                # Queries that are nearly due join this round, which saves a redraw.
                soon = now + min(0.4, store.interval_seconds / 2)
                due = [query for query in self._used if store.due_at(query) <= soon]
                if tasks := [requests.create_task(self._fetch(query, now)) for query in due]:
                    await asyncio.wait(tasks, timeout=BATCH_SECONDS)
                self._wake.clear()
                if tasks or not self._is_drawn:
                    self._on_change()
                self._is_drawn = self._wake.is_set()

                entries = (store.entries[query] for query in self._used)
                self.is_loaded = all(entry.document or entry.error for entry in entries)

                # Sleep until the next query is due, or until woken.
                store.prune(now, self._used)
                next_at = min(now + store.interval_seconds, *map(store.due_at, self._used))
                with suppress(TimeoutError):
                    async with asyncio.timeout(next_at - monotonic_seconds()):
                        await self._wake.wait()

    async def _fetch(self, query: Query[Any], now: float) -> None:
        entry = self._store.entries[query]
        entry.requested_at = now
        entry.is_pending = True
        try:
            entry.document = await in_background(partial(self._backend.fetch, query))
            entry.error = ""
            entry.received_at = monotonic_seconds()
        except Exception as error:  # shown in place of the data, and retried
            entry.error = str(error) or repr(error)
            entry.error_code = error.code if isinstance(error, AgentRefused) else ""
            if isinstance(error, ConnectionFailed):
                entry.error_code = DISCONNECTED
        entry.is_pending = False
        self._is_drawn = False
        self._wake.set()

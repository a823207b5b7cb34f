"""Coalesces and rate-limits membership syncs. Failed syncs are dropped, since gossip retries.

In a *sync*, this node fetches certificates and other membership records from a peer over TLS.
Gossip asks for one whenever it meets an unknown node, so a mass join causes many. A *full* sync
asks for all records, and a *partial* one for those of a few nodes.
"""

import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from cluster.base.structs import replace
from cluster.membership.peer import StartSync
from cluster.membership.sync_scheduler import (
    PATIENCE_SECONDS,
    Narrow,
    can_redirect,
    is_covered_by,
    is_full_sync,
    merge_syncs,
    pop_next_sync,
)
from cluster.transport.connection import StreamFailed

if TYPE_CHECKING:
    from cluster.gossip.messages import Address

RUNNING_MAX = 4
"""Allows progress while some syncs wait on unresponsive peers."""
BURST_COUNT = 3
PACE_SECONDS = 0.4
"""Interval between syncs after the burst, so mass joins coalesce. There is no burst at startup."""
WANTED_MAX = 1024
GATHER_SECONDS = 0.01
"""Delay for coalescing requests."""


class SyncRunner:
    """Runs membership syncs, at most one per address.

    Pending syncs to one address are merged. `run` starts them at the rate of a token bucket, and
    may redirect one to a peer that is already connected.
    """

    def __init__(
        self,
        run_one: Callable[[StartSync], Awaitable[None]],
        narrow: Narrow,
        connected_peer: Callable[[], Address | None] = lambda: None,
    ) -> None:
        """`narrow` reduces a sync to what is still missing.

        `connected_peer` returns an already connected peer, which is tried first to save a TLS
        handshake.
        """
        self._connected_peer = connected_peer
        self._avoided: Address | None = None
        """A connected peer that could not satisfy a redirected sync."""
        self._run_one = run_one
        self._narrow = narrow
        self._pending: dict[Address, StartSync] = {}
        self._running: dict[Address, StartSync] = {}
        self._slots = trio.Semaphore(RUNNING_MAX)
        self._tokens = 1.0
        self._refilled_seconds = math.inf
        self._prefers_full_sync = False
        self._has_more = trio.Event()
        self.failures_total = 0
        self.dropped_total = 0
        self.last_failure: str | None = None
        """The latest sync's error, or None if it succeeded."""

    def enqueue(self, sync: StartSync) -> None:
        """Queue a sync."""
        running = self._running.get(sync.address)
        if running is not None and is_covered_by(running, sync):
            return
        pending = self._pending.get(sync.address)
        if pending is None and len(self._pending) >= WANTED_MAX:
            self.dropped_total += 1
            return
        self._pending[sync.address] = sync if pending is None else merge_syncs(pending, sync)
        self._has_more.set()

    async def run(self) -> None:
        """Run queued syncs until cancelled."""
        self._refilled_seconds = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._prefer_full_sync)
            while True:
                await self._has_more.wait()
                self._has_more = trio.Event()
                await trio.sleep(GATHER_SECONDS)
                await self._wait_for_token()
                await self._slots.acquire()
                request = pop_next_sync(
                    self._pending,
                    self._running,
                    self._narrow,
                    prefers_full_sync=self._prefers_full_sync,
                )
                if request is None:
                    self._slots.release()
                    continue
                self._tokens -= 1.0
                address = self._choose_address(request)
                started = replace(request, address=address)
                self._running[address] = started
                nursery.start_soon(self._run_sync, started, request)
                if self._pending:
                    self._has_more.set()

    async def _wait_for_token(self) -> None:
        now = trio.current_time()
        earned = (now - self._refilled_seconds) / PACE_SECONDS
        self._tokens = min(float(BURST_COUNT), self._tokens + earned)
        self._refilled_seconds = now
        if self._tokens < 1.0:
            await trio.sleep((1.0 - self._tokens) * PACE_SECONDS)
            self._tokens = 1.0
            self._refilled_seconds = trio.current_time()

    async def _prefer_full_sync(self) -> None:
        """Temporarily defer partial syncs in favour of the initial full sync."""
        self._prefers_full_sync = True
        await trio.sleep(PATIENCE_SECONDS)
        self._prefers_full_sync = False
        self._has_more.set()

    def _choose_address(self, request: StartSync) -> Address:
        connected = self._connected_peer() if can_redirect(request) else None
        if connected is None or connected in self._running or connected == self._avoided:
            return request.address
        return connected

    async def _run_sync(self, request: StartSync, original: StartSync) -> None:
        try:
            await self._run_one(request)
            self.last_failure = None
            if is_full_sync(request):
                self._prefers_full_sync = False
            self._requeue_remainder(request, original)
        except StreamFailed as error:
            self.failures_total += 1
            self.last_failure = str(error)
        finally:
            self._slots.release()
            self._running.pop(request.address, None)
            if self._pending:
                self._has_more.set()

    def _requeue_remainder(self, request: StartSync, original: StartSync) -> None:
        """Requeue what a redirected sync did not fetch, for its original target."""
        if request.address == original.address:
            self._avoided = None
            return
        remainder = self._narrow(original)
        if remainder is not None:
            self._avoided = request.address
            self._tokens += 1.0  # refund the redirected attempt
            self.enqueue(remainder)

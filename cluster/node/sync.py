"""Coalesces and rate-limits membership syncs. Failed syncs are dropped, since gossip retries."""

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
    """Runs membership syncs, at most one per address."""

    def __init__(
        self,
        run_one: Callable[[StartSync], Awaitable[None]],
        narrow: Narrow,
        near: Callable[[], "Address | None"] = lambda: None,
    ) -> None:
        """`narrow` reduces a sync to what is still missing.

        `near` returns an already connected peer, which is tried first to save a TLS handshake.
        """
        self._near = near
        self._avoided: Address | None = None
        """A connected peer that could not satisfy a redirected sync."""
        self._run_one = run_one
        self._narrow = narrow
        self._pending: dict[Address, StartSync] = {}
        self._running: dict[Address, StartSync] = {}
        self._places = trio.Semaphore(RUNNING_MAX)
        self._allowance_count = 1.0
        self._allowance_seconds = math.inf
        self._is_patient = False
        self._has_more = trio.Event()
        self.failures_total = 0
        self.dropped_total = 0
        self.last_failure: str | None = None
        """The latest sync's error, or None if it succeeded."""

    def want(self, exchange: StartSync) -> None:
        """Queue a sync."""
        running = self._running.get(exchange.ask)
        if running is not None and is_covered_by(running, exchange):
            return
        held = self._pending.get(exchange.ask)
        if held is None and len(self._pending) >= WANTED_MAX:
            self.dropped_total += 1
            return
        self._pending[exchange.ask] = exchange if held is None else merge_syncs(held, exchange)
        self._has_more.set()

    async def run(self) -> None:
        """Run queued syncs until cancelled."""
        self._allowance_seconds = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._be_patient)
            while True:
                await self._has_more.wait()
                self._has_more = trio.Event()
                await trio.sleep(GATHER_SECONDS)
                await self._wait_for_allowance()
                await self._places.acquire()
                request = pop_next_sync(
                    self._pending, self._running, self._narrow, is_patient=self._is_patient
                )
                if request is None:
                    self._places.release()
                    continue
                self._allowance_count -= 1.0
                asked = self._nearest(request)
                started = replace(request, ask=asked)
                self._running[asked] = started
                nursery.start_soon(self._serve, started, request)
                if self._pending:
                    self._has_more.set()

    async def _wait_for_allowance(self) -> None:
        now = trio.current_time()
        earned = (now - self._allowance_seconds) / PACE_SECONDS
        self._allowance_count = min(float(BURST_COUNT), self._allowance_count + earned)
        self._allowance_seconds = now
        if self._allowance_count < 1.0:
            await trio.sleep((1.0 - self._allowance_count) * PACE_SECONDS)
            self._allowance_count, self._allowance_seconds = 1.0, trio.current_time()

    async def _be_patient(self) -> None:
        """Temporarily defer partial syncs in favour of the initial full sync."""
        self._is_patient = True
        await trio.sleep(PATIENCE_SECONDS)
        self._is_patient = False
        self._has_more.set()

    def _nearest(self, request: StartSync) -> "Address":
        near = self._near() if can_redirect(request) else None
        is_free = near is not None and near not in self._running and near != self._avoided
        return near if near is not None and is_free else request.ask

    async def _serve(self, request: StartSync, meant: StartSync) -> None:
        try:
            await self._run_one(request)
            self.last_failure = None
            self._is_patient = self._is_patient and not is_full_sync(request)
            self._settle(request, meant)
        except StreamFailed as error:
            self.failures_total += 1
            self.last_failure = str(error)
        finally:
            self._places.release()
            self._running.pop(request.ask, None)
            if self._pending:
                self._has_more.set()

    def _settle(self, request: StartSync, meant: StartSync) -> None:
        """Requeue what a redirected sync did not fetch, for its original target."""
        if request.ask == meant.ask:
            self._avoided = None
            return
        left = self._narrow(meant)
        if left is not None:
            self._avoided = request.ask
            self._allowance_count += 1.0  # refund the redirected attempt
            self.want(left)

"""Runs trio in virtual time underneath blocking code, such as the `esnode` commands.

Trio is a guest of the caller's thread: it advances only inside `Loop.call`, so there is no second
thread and no race.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial

import trio
import trio.testing


class Loop:
    """One trio run, which lasts until the process exits."""

    def __init__(self) -> None:
        self._clock = trio.testing.MockClock(autojump_threshold=0)
        self._ready: deque[Callable[[], object]] = deque()
        self.skipped_seconds = 0.0
        self._nurseries: list[trio.Nursery] = []
        trio.lowlevel.start_guest_run(
            self._main,
            run_sync_soon_threadsafe=self._ready.append,
            done_callback=lambda outcome: outcome.unwrap(),
            host_uses_signal_set_wakeup_fd=True,
            clock=self._clock,
        )
        while not self._nurseries:
            self._ready.popleft()()

    async def _main(self) -> None:
        async with trio.open_nursery() as nursery:
            self._nurseries.append(nursery)
            await trio.sleep_until(1e9)  # without any deadline, trio would wait for I/O in a thread

    def now(self) -> float:
        """Return the seconds since the loop began."""
        return self._clock.current_time()

    def skip(self, seconds: float) -> None:
        """Move every clock forward at once. No agent may be running."""
        self._clock.jump(seconds)
        self.skipped_seconds += seconds

    def start(self, task: Callable[[], Awaitable[object]]) -> None:
        """Start a background task. Its exception leaves through the current `call`."""
        self._nurseries[0].start_soon(task)

    def call[Result](self, function: Callable[[], Awaitable[Result]]) -> Result:
        """Run all tasks until this function returns."""
        results: list[Result] = []

        async def run() -> None:
            results.append(await function())

        self.start(run)
        while not results:
            self._ready.popleft()()
        return results[0]

    def sleep(self, seconds: float) -> None:
        """Run all tasks for this long."""
        self.call(partial(trio.sleep, seconds))

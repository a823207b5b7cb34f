"""A bounded thread pool with timeouts, so that a hung disk cannot block the agent.

A thread that times out is abandoned but keeps its slot. Each job's checkpoint tree therefore has
slots of its own, apart from those for the agent's folders.
"""

from collections.abc import Awaitable, Callable
from pathlib import Path
from weakref import WeakValueDictionary

import trio

from esnode.jobs.migration.checkpoints.errors import CheckpointRefused

THREADS_COUNT = 3
DISK_SECONDS = 60.0


class DiskTimeout(CheckpointRefused):
    """A disk operation timed out; it may still complete."""


class DiskThreadPool:
    """Runs blocking calls with a concurrency limit and a timeout."""

    def __init__(self, *, count: int = THREADS_COUNT, seconds: float = DISK_SECONDS) -> None:
        self._limiter = trio.CapacityLimiter(count)
        self._seconds = seconds
        self._tree_limiters = WeakValueDictionary[str, trio.CapacityLimiter]()
        """A thread that still runs keeps its limiter alive."""

    def _limiter_for(self, what: object) -> trio.CapacityLimiter:
        """The agent's folders are named by their path, and a job's tree by its `TreeLocation`."""
        if isinstance(what, Path | str):
            return self._limiter
        unused = trio.CapacityLimiter(self._limiter.total_tokens)
        return self._tree_limiters.setdefault(str(what), unused)

    async def run[Result](
        self, what: object, work: Callable[[], Result], *, seconds: float | None = None
    ) -> Result:
        """Run `work` in a thread. Raises `DiskTimeout` on timeout."""
        limit_seconds = self._seconds if seconds is None else seconds
        try:
            with trio.fail_after(limit_seconds):
                return await trio.to_thread.run_sync(
                    work, abandon_on_cancel=True, limiter=self._limiter_for(what)
                )
        except trio.TooSlowError:
            line = f"{what}: disk I/O timed out after {limit_seconds:g} s; see the kernel's log"
            raise DiskTimeout(line) from None


async def run_workers(work: Callable[[], Awaitable[None]], *, count: int) -> None:
    """Run `count` workers; the first `CheckpointRefused` cancels all and is raised unwrapped."""
    refused: list[CheckpointRefused] = []

    async def worker() -> None:
        try:
            await work()
        except CheckpointRefused as error:
            refused.append(error)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(worker)
    if refused:
        raise refused[0]

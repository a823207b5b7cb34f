"""Work on files, in threads of this room's own and with a deadline each.

Its own file so that no disk can hold up an agent: a thread that does not come back is given up and
keeps its place among the few that there are. Each piece of work is bounded by whoever hands it in.
"""

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from esnode.migration.checkpoints.errors import CheckpointRefused

Result = TypeVar("Result")

THREADS_COUNT = 3
DISK_SECONDS = 60.0


class DiskSilent(CheckpointRefused):
    """The disk has not answered in time; what was asked of it may still happen."""


class Threads:
    """At most so many calls at once, none waited for longer than so long."""

    def __init__(self, *, count: int = THREADS_COUNT, seconds: float = DISK_SECONDS) -> None:
        self._limiter = trio.CapacityLimiter(count)
        self._seconds = seconds

    async def run(
        self, what: object, work: Callable[[], Result], *, seconds: float | None = None
    ) -> Result:
        """Do this in a thread.

        Raises:
            DiskSilent: it takes too long.
        """
        limit_seconds = self._seconds if seconds is None else seconds
        try:
            with trio.fail_after(limit_seconds):
                return await trio.to_thread.run_sync(
                    work, abandon_on_cancel=True, limiter=self._limiter
                )
        except trio.TooSlowError:
            line = (
                f"{what}: the disk has not answered for {limit_seconds:g} s; see the kernel's log"
            )
            raise DiskSilent(line) from None


async def side_by_side(work: Callable[[], Awaitable[None]], *, count: int) -> None:
    """Several tasks at the same work, until each finds nothing left.

    The first refusal ends all, and is raised as itself.
    """
    refused: list[CheckpointRefused] = []

    async def one() -> None:
        try:
            await work()
        except CheckpointRefused as error:
            refused.append(error)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(one)
    if refused:
        raise refused[0]

"""The agent's one beat: controllers wait for the next snapshot instead of having timers.

The agent ticks every second while anything could need that. Otherwise it *rests*: it ticks only
when there are new readings, or when a request or a hardware event wakes it.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import trio

from esnode.base.timer import next_aligned_time

AWAKE_SECONDS = 60.0
"""The agent keeps ticking every second for this long after it last had a reason to."""
REST_SECONDS_MAX = 6.0
"""A little more than the default `scrape_interval`. A longer one must not delay `/healthz`."""
_EARLY_SECONDS = 0.5

_BEAT: ContextVar[Beat | None] = ContextVar("beat", default=None)
"""A context variable, because a simulation runs several agents in one event loop."""


class Beat:
    """Ends the waits of the agent's tasks after each tick, and tells the tick when to rest."""

    def __init__(self) -> None:
        self._waits: dict[trio.CancelScope, float] = {}
        """The earliest time at which each wait may end."""
        self._awake_until = -math.inf
        self._news = trio.Event()

    def attach(self) -> None:
        """Make this the beat of the present task, and of the tasks that it starts from now on."""
        _BEAT.set(self)
        self.wake()

    def wake(self) -> None:
        """Tick every second for a while, beginning with the next."""
        self._awake_until = trio.current_time() + AWAKE_SECONDS
        self._news.set()

    def note_readings(self) -> None:
        """Tick once, at the next second."""
        self._news.set()

    @property
    def is_resting(self) -> bool:
        """Whether the next tick waits for news."""
        return trio.current_time() >= self._awake_until

    def end_tick(self) -> None:
        """Let the waiting tasks see the new snapshot."""
        self._news = trio.Event()
        now = trio.current_time()
        for scope, earliest in self._waits.items():
            if now >= earliest:
                scope.cancel()

    async def rest(self) -> None:
        """Wait until there is a reason to tick."""
        with trio.move_on_after(REST_SECONDS_MAX - 1):
            await self._news.wait()


def wake_agent() -> None:
    """Wake the agent that the present task belongs to, if any."""
    if beat := _BEAT.get():
        beat.wake()


def is_agent_resting() -> bool:
    """Whether the present task belongs to an agent that only waits for new readings."""
    beat = _BEAT.get()
    return beat is not None and beat.is_resting


@contextmanager
def until_snapshot(seconds: float) -> Iterator[None]:
    """End the block at the agent's next snapshot, but about every `seconds` at most.

    A component that runs outside an agent gets a timer of that period.
    """
    due = next_aligned_time(seconds)
    if (beat := _BEAT.get()) is None:
        with trio.move_on_at(due):
            yield
        return
    with trio.CancelScope() as scope:
        beat._waits[scope] = due - _EARLY_SECONDS
        try:
            yield
        finally:
            del beat._waits[scope]


async def next_snapshot(seconds: float) -> None:
    """Wait for the agent's next snapshot, but about every `seconds` at most."""
    with until_snapshot(seconds):
        await trio.sleep_forever()

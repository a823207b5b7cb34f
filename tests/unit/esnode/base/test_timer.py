"""Periodic timers that start at different times align their wake-ups."""

import pytest
import trio
from trio.testing import MockClock

from esnode.base.timer import sleep_aligned


async def test_timers_started_at_different_times_align(
    autojump_clock: MockClock,
) -> None:
    looks: list[list[float]] = []

    async def look(first: float) -> None:
        await trio.sleep(first)
        own: list[float] = [trio.current_time()]
        looks.append(own)
        for _ in range(3):
            await sleep_aligned(2.0)
            own.append(trio.current_time())

    async with trio.open_nursery() as nursery:
        for first in (0.0, 0.7, 1.3):
            nursery.start_soon(look, first)

    assert looks == [
        pytest.approx([0.0, 2.0, 4.0, 6.0]),
        pytest.approx([0.7, 2.0, 4.0, 6.0]),
        pytest.approx([1.3, 4.0, 6.0, 8.0]),
    ]

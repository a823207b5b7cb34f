"""Looks that need no exact time, taken at the same moment.

Its own file because a processor that sleeps takes longer to wake than most of our looks do: ten
tasks that look once a second each in its own time cost twice as much as ten that look together.
"""

import math

import trio


def next_beat(seconds: float) -> float:
    """When to look again, by trio's clock: half as long to one and a half times, then in step."""
    return (math.floor(trio.current_time() / seconds + 0.5) + 1) * seconds


async def sleep_to_beat(seconds: float) -> None:
    """Sleep until then."""
    await trio.sleep_until(next_beat(seconds))

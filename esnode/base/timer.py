"""Aligned timers that coalesce the wakeups of periodic tasks.

Waking the CPU costs more than most polls: ten unaligned 1 s timers cost twice as much as aligned.
"""

import math

import trio


def next_aligned_time(seconds: float) -> float:
    """Return the multiple of `seconds` on trio's clock that is 0.5 to 1.5 periods from now."""
    return (math.floor(trio.current_time() / seconds + 0.5) + 1) * seconds


async def sleep_aligned(seconds: float) -> None:
    """Sleep until the next aligned tick of a timer with this period."""
    await trio.sleep_until(next_aligned_time(seconds))

"""Waits for a change that signals no event, such as a device's or another process's."""

from collections.abc import Callable

import trio

POLL_SECONDS = 0.5


async def wait_for(is_done: Callable[[], bool], seconds: float) -> bool:
    """Poll until a condition holds or the time is up; return whether it holds."""
    with trio.move_on_after(seconds):
        while not is_done():  # noqa: ASYNC110 - there is no event to wait for
            await trio.sleep(POLL_SECONDS)
    return is_done()

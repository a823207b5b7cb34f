"""Runs a computation in steps on the event loop."""

from typing import cast

import trio

from esnode.base.steps import Steps


async def in_turns[R](steps: Steps[R]) -> R:
    """Run the steps, and every other ready task between them."""
    try:
        while True:
            next(steps)
            await trio.lowlevel.checkpoint()
    except StopIteration as end:
        return cast("R", end.value)

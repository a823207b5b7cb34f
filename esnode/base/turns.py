"""Runs a computation in steps on the event loop."""

from typing import TypeVar, cast

import trio

from esnode.base.steps import Steps

_R = TypeVar("_R")


async def in_turns(steps: Steps[_R]) -> _R:
    """Run the steps, and every other ready task between them."""
    try:
        while True:
            next(steps)
            await trio.lowlevel.checkpoint()
    except StopIteration as end:
        return cast("_R", end.value)

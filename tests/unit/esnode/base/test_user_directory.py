"""Looking up user names, in a user directory that may hang."""

import threading
from functools import partial

import pytest
import trio

from esnode.base.user_directory import UserLookupTimeout, name_of, run_user_lookup


async def test_uid_resolves_to_a_name_or_stays_numeric() -> None:
    assert await name_of(0) == "root"
    assert await name_of(4_000_000_001) == "4000000001"


async def test_hung_user_lookup_does_not_block_others() -> None:
    wakes = threading.Event()
    beats = 0
    async with trio.open_nursery() as nursery:

        async def beat() -> None:
            nonlocal beats
            while True:
                await trio.sleep(0.01)
                beats += 1

        nursery.start_soon(beat)
        for _ in range(6):  # more lookups than the pool has threads
            with pytest.raises(UserLookupTimeout):
                await run_user_lookup(partial(wakes.wait, 30.0), deadline_seconds=0.05)
        nursery.cancel_scope.cancel()
    wakes.set()

    assert beats > 6
    assert await run_user_lookup(lambda: "back") == "back"

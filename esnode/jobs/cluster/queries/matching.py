"""Matches a user's patterns against many jobs, without delaying the loop that lowers caps.

A thread gives the loop its turn only between two regular expressions, because each holds the
interpreter's lock until it ends. So use only expressions that cannot backtrack far, such as
those of `name_patterns` on a name of 63 characters.
"""

from collections.abc import Callable, Iterable

import trio

from esnode.base.clock import monotonic_seconds
from esnode.base.thread_pools import thread_pool
from esnode.jobs.dependencies import JobRefused

SECONDS_MAX = 8.0
"""Less than a peer waits for the answer."""
_THREADS_MAX = 2
"""Each one makes the loop wait longer for the interpreter's lock."""


async def select_in_thread[Item](
    items: Iterable[Item], is_selected: Callable[[Item], bool]
) -> list[Item]:
    """Return the selected items, which must not change meanwhile. Raises `JobRefused`."""
    copied = list(items)

    def select() -> list[Item]:
        deadline = monotonic_seconds() + SECONDS_MAX
        selected = []
        for item in copied:
            if monotonic_seconds() > deadline:
                raise JobRefused(
                    f"matching the patterns against {len(copied):,} jobs took over "
                    f"{SECONDS_MAX:g} s. Give fewer patterns, or join ranges, as in lr-[1-9,20-29]"
                )
            if is_selected(item):
                selected.append(item)
        return selected

    return await trio.to_thread.run_sync(select, limiter=thread_pool(__name__, _THREADS_MAX))

"""Runs checks of users' folders in threads, so that a hung file server blocks no task.

`user_folders` has the blocking half, which commands use without loading trio.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import trio

from esnode.base.thread_pools import thread_pool
from esnode.base.user_folders import FolderHung

_THREADS_MAX = 256
"""With an automounter, each user's home is a mount of its own."""


async def check_user_files[Result](check: Callable[..., Result], *arguments: object) -> Result:
    """Run a check in a thread. It must `reach` its paths, and its caller use `files_deadline`."""
    pool = thread_pool(__name__, _THREADS_MAX)
    return await trio.to_thread.run_sync(check, *arguments, abandon_on_cancel=True, limiter=pool)


@contextmanager
def files_deadline(seconds: float) -> Iterator[None]:
    """Leave the block after this time, or as soon as it needs a hung folder."""
    with trio.move_on_after(seconds), suppress(FolderHung):
        yield

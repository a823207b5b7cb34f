"""Access to users' folders, whose file server may hang.

A thread cannot be taken out of a hung call. So a check first *reaches* its path, one component
after another, and only one thread at a time may wait for a component. A hung mount then costs one
thread, has a name, and delays no check of another folder.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import PurePath
from typing import NamedTuple

from cluster.base import system
from esnode.base.clock import monotonic_seconds

SLOW_SECONDS = 3.0
"""Once a component has taken this long, other checks of it fail at once."""


class FolderHung(Exception):
    """Another thread has long been waiting for a component of the path."""


class _Visit(NamedTuple):
    since_seconds: float
    ended: threading.Event


_visits: dict[str, _Visit] = {}
"""The components that a thread waits for. Like the threads, they belong to the process."""


def reach(path: str) -> str:
    """Return the path once its file system has answered. Blocks, or raises `FolderHung`."""
    whole = PurePath(path)
    device = None
    with suppress(OSError, ValueError):  # an error is an answer too
        for component in map(str, (*reversed(whole.parents), whole)):
            with _visiting(component):
                parent_device, device = device, os.stat(component).st_dev
                # NFS answers `stat` from its cache for a minute, but this always from the server.
                if system.IS_LINUX and parent_device not in (None, device):
                    system.statvfs(component)
    return path


def hung_folders(seconds: float) -> list[str]:
    """Return the paths that have not answered for this long."""
    before = monotonic_seconds() - seconds
    return sorted(path for path, visit in _visits.copy().items() if visit.since_seconds <= before)


@contextmanager
def _visiting(component: str) -> Iterator[None]:
    while True:
        own = _Visit(monotonic_seconds(), threading.Event())
        if (first := _visits.setdefault(component, own)) is own:
            break
        if not first.ended.wait(first.since_seconds + SLOW_SECONDS - own.since_seconds):
            raise FolderHung(component)
    try:
        yield
    finally:
        del _visits[component]
        own.ended.set()

"""Removes old markers from a store, and the contents that no other marker names. Calls block."""

import contextlib
import os
import time
from collections.abc import Collection, Iterator

from esnode.jobs.model.project import MARKER_NAME
from esnode.jobs.project.store import Store, StoreDamaged

UNUSED_SECONDS = 90 * 86400
_INTERVAL_SECONDS = 86400
_LOCK_RETRIES = 50
_LOCK_RETRY_SECONDS = 0.1


def start_pruning(store: Store, now_unix_seconds: float) -> bool:
    """Return whether a day has passed since the last pruning, and if so, note this one."""
    path = os.path.join(store.path, "pruned")
    with contextlib.suppress(FileNotFoundError):
        if abs(now_unix_seconds - os.lstat(path).st_mtime) < _INTERVAL_SECONDS:
            return False
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600), "wb") as file:
        os.utime(file.fileno(), (now_unix_seconds, now_unix_seconds))
    return True


def unused_markers(store: Store, origin: str, now_unix_seconds: float) -> set[str]:
    """Return the markers that no submission or start has used for a long time.

    Markers of another origin stay. They may belong to jobs of another cluster that shares the
    folder, and this agent cannot ask about those.
    """
    used: dict[str, float] = {}
    for name, marker in _lists(store).items():
        if marker.startswith(f"{origin}-"):
            modified = os.lstat(os.path.join(store.path, name)).st_mtime
            used[marker] = max(used.get(marker, modified), modified)
    return {marker for marker in used if used[marker] < now_unix_seconds - UNUSED_SECONDS}


def remove_markers(store: Store, markers: Collection[str]) -> None:
    """Raises `OSError`, and then removes no content; for example if the store stays locked.

    This waits up to 5 s for processes that add files, such as the start of a job just submitted.
    """
    for _ in range(_LOCK_RETRIES):
        try:
            return _lock_and_remove(store, markers)
        except BlockingIOError:
            time.sleep(_LOCK_RETRY_SECONDS)
    return _lock_and_remove(store, markers)


def _lock_and_remove(store: Store, markers: Collection[str]) -> None:
    with store.locked(is_pruning=True):
        lists = _lists(store)
        digests = set()
        for name, marker in lists.items():
            if marker in markers:
                os.unlink(os.path.join(store.path, name))
            else:
                with contextlib.suppress(StoreDamaged):  # such a marker names nothing
                    digests.add(store.list_digest(name))
        needed = set(digests)
        for digest in digests:
            with contextlib.suppress(StoreDamaged):
                needed |= {file.digest for file in store.read_list(digest).values()}
        for name in set(os.listdir(store.contents_folder)) - needed:
            os.unlink(os.path.join(store.contents_folder, name))


@contextlib.contextmanager
def adding_contents(store: Store) -> Iterator[None]:
    """Lock the store while contents and their list are written; remove the contents on failure.

    The usual cause is a full disk, on which the job needs the room for its own output.
    """
    try:
        with store.locked():
            yield
    except OSError:
        with contextlib.suppress(OSError):
            remove_markers(store, ())
        raise


def _lists(store: Store) -> dict[str, str]:
    """Return the marker to which each file of a submission or of a job belongs."""
    matches = map(MARKER_NAME.match, os.listdir(store.path))
    return {match.string: match[0] for match in matches if match}

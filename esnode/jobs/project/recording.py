"""Stores a project's present files, and adds a marker for them. All calls block."""

import errno
import os
import secrets
import time
from collections.abc import Collection, Mapping
from typing import NamedTuple

from esnode.base.clock import unix_seconds
from esnode.jobs.project.files import fingerprint, link_targets, read_version, version_size_bytes
from esnode.jobs.project.pruning import adding_contents
from esnode.jobs.project.rules import FILES_MAX, PROJECT_BYTES_MAX
from esnode.jobs.project.selection import Selection
from esnode.jobs.project.store import KeptFile, Store

_TICK_SECONDS = 0.02
"""File times come from a coarse clock."""


class Recording(NamedTuple):
    """A new marker."""

    marker: str
    files: Mapping[str, KeptFile]
    problem: str
    """Why the marker has no files, although some were selected."""


def record(folder: str, selection: Selection, origin: str) -> Recording:
    """Raises `OSError` if not even the marker can be written."""
    parent = folder
    if selection.store_parent != os.curdir:
        parent = os.path.join(folder, selection.store_parent)
    store = Store.create(parent)
    name = f"{origin}-{secrets.token_hex(12)}"
    problem = ""
    try:
        _check_limits(folder, selection.files)
        with adding_contents(store):
            files = _keep_all(store, folder, {**selection.linked_files, **selection.files})
            live = {one: fingerprint(f"{folder}/{one}") for one in selection.live_files}
            store.write_list(name, files, live)
    except OSError as error:
        files, problem = {}, str(error.strerror)
        with store.locked():
            store.write_list(name, files)
    _wait_for_next_second(files)
    return Recording(os.path.join(store.path, name), files, problem)


def _check_limits(folder: str, names: Collection[str]) -> None:
    if len(names) > FILES_MAX:
        raise OSError(errno.EFBIG, f"it has over {FILES_MAX:,} files of code and configuration")
    if sum(version_size_bytes(f"{folder}/{name}") for name in names) > PROJECT_BYTES_MAX:
        size = f"{PROJECT_BYTES_MAX // 1024**2} MiB"
        raise OSError(errno.EFBIG, f"it has over {size} of code and configuration")


def _keep_all(store: Store, folder: str, selected: Mapping[str, bool]) -> dict[str, KeptFile]:
    files = {}
    stored = store.digests()
    targets = link_targets(folder, selected)
    for name, is_tracked in selected.items():
        if version := read_version(f"{folder}/{name}"):
            files[name] = store.keep(
                version, is_tracked=is_tracked, link_target=targets[name], stored=stored
            )
            stored.add(files[name].digest)
    return files


def _wait_for_next_second(files: Mapping[str, KeptFile]) -> None:
    """`__pycache__` tells two versions of a module apart only by their size and their second.

    So the user's next edit must not fall into the second of a kept module's last edit.
    """
    now = unix_seconds()
    seconds = {
        file.modified_nanoseconds // 10**9 for name, file in files.items() if name.endswith(".py")
    }
    if recent := seconds & {int(now - _TICK_SECONDS), int(now)}:
        time.sleep(max(recent) + 1 + _TICK_SECONDS - now)

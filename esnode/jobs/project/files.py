"""Reads and names the files of a project. All calls block."""

import os
import stat
from collections.abc import Iterable
from typing import NamedTuple

from esnode.jobs.model.stored_scripts import FILE_BYTES_MAX, checksum_of

_FINGERPRINT_BYTES_MAX = 64 * 1024


class FileVersion(NamedTuple):
    """A file as it was at one time."""

    content: bytes
    modified_nanoseconds: int


def read_version(path: str) -> FileVersion | None:
    """Return None for a file that is unreadable, too large or not regular."""
    try:
        # NFS revalidates its caches only on open. Without O_NONBLOCK, opening a pipe would block.
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError, ValueError:
        return None
    try:
        status = os.fstat(descriptor)
        if not _is_small_file(status):
            return None
        content = b""
        while len(content) < status.st_size and (part := os.read(descriptor, status.st_size)):
            content += part
        return FileVersion(content, status.st_mtime_ns)
    except OSError:
        return None
    finally:
        os.close(descriptor)


def version_size_bytes(path: str) -> int:
    """Return the size of the content that `read_version` would read, without opening the file."""
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return 0
    return status.st_size if _is_small_file(status) else 0


def _is_small_file(status: os.stat_result) -> bool:
    return stat.S_ISREG(status.st_mode) and status.st_size <= FILE_BYTES_MAX


def read_small_file(path: str) -> bytes | None:
    """Return only the content, or None where `read_version` does."""
    version = read_version(path)
    return None if version is None else version.content


def read_small_files(paths: Iterable[str]) -> dict[str, bytes]:
    """Return the content of each file that `read_small_file` can read."""
    return {path: content for path in paths if (content := read_small_file(path)) is not None}


def fingerprint(path: str) -> str:
    """Return a text that changes with a file; empty if the file is missing or unreadable.

    A large file is not read, so a new time counts as a change.
    """
    try:
        status = os.stat(path)
    except OSError, ValueError:
        return ""
    if stat.S_ISREG(status.st_mode) and status.st_size > _FINGERPRINT_BYTES_MAX:
        return f"{status.st_size}-{status.st_mtime_ns // 10**9}"
    content = read_small_file(path)
    return "" if content is None else checksum_of(content)


def name_in(folder: str, path: str) -> str:
    """Return a file's path relative to a folder. Links are resolved, except the file itself."""
    parent, name = os.path.split(path)
    return os.path.relpath(os.path.join(os.path.realpath(parent), name), os.path.realpath(folder))


def link_target(folder: str, name: str) -> str:
    """Return the name at which a name ends after its symbolic links; empty if it has none."""
    real_name = os.path.relpath(os.path.realpath(f"{folder}/{name}"), os.path.realpath(folder))
    return "" if real_name == name else real_name


def link_targets(folder: str, names: Iterable[str]) -> dict[str, str]:
    """Return `link_target` for many names, with one system call for most of them."""
    is_linked_folder: dict[str, bool] = {"": False}
    targets = {}
    for name in names:
        parent = name.rpartition("/")[0]
        if parent not in is_linked_folder:
            is_linked_folder[parent] = bool(link_target(folder, parent))
        has_link = is_linked_folder[parent] or os.path.islink(f"{folder}/{name}")
        targets[name] = link_target(folder, name) if has_link else ""
    return targets

"""Caches open descriptors for frequently read sysfs attributes.

Only valid for sysfs, which regenerates the value on each read at offset 0. A read costs 1.6
microseconds, against 16 with an open.
"""

import os

from cluster.base import system
from esnode.drivers.files import Unreadable, explain_error, read_text

ATTRIBUTE_BYTES_MAX = 64 << 10
"""A sysfs attribute is at most one page, and pages have at most 64 KiB."""

_SHARE_OF_LIMIT = 4
"""All caches together use at most 1/N of RLIMIT_NOFILE. Further files are opened per read."""

_open: set[int] = set()
"""Descriptors held by all caches."""


def _is_room() -> bool:
    limit = system.open_files_max()
    return limit is None or len(_open) < limit // _SHARE_OF_LIMIT


class _Descriptor:
    """A descriptor that closes on garbage collection, so never during another thread's read."""

    __slots__ = ("descriptor",)

    def __init__(self, path: str) -> None:
        self.descriptor = -1
        self.descriptor = os.open(path, os.O_RDONLY)
        _open.add(self.descriptor)

    def __del__(self) -> None:
        if self.descriptor >= 0:
            _open.discard(self.descriptor)  # before close: the number may be reused at once
            os.close(self.descriptor)


class DescriptorCache:
    """A `ReadFile` for sysfs. Used by one thread at a time."""

    def __init__(self) -> None:
        self._files: dict[str, _Descriptor] = {}
        self._before: dict[str, _Descriptor] = {}
        """Files read in the previous round but not yet in this one."""

    def begin_round(self) -> None:
        """Close files not read in the last round, such as those of removed devices."""
        self._before = self._files
        self._files = {}

    def __call__(self, path: str) -> str | Unreadable:
        """Read an attribute, reopening the path if the cached descriptor fails."""
        cached = self._files.get(path) or self._before.pop(path, None)
        if cached is not None:
            self._files[path] = cached
            try:
                return _read(cached)
            except OSError:  # device removed or value unavailable: reopen
                del self._files[path], cached
        if not _is_room():
            return read_text(path)
        try:
            opened = _Descriptor(path)
            text = _read(opened)
        except OSError as error:
            return explain_error(path, error)
        except ValueError:  # NUL byte in an externally supplied name
            return Unreadable(reason=f"{path!r} is not a valid file name")
        self._files[path] = opened
        return text


def _read(file: _Descriptor) -> str:
    return os.pread(file.descriptor, ATTRIBUTE_BYTES_MAX, 0).decode("utf-8", "backslashreplace")

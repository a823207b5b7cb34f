"""Reads of small kernel files that are asked again and again, through descriptors that stay open.

Its own file because only sysfs allows it: there each read at offset 0 makes the value anew, for a
tenth of what opening the file costs (1.6 and 16 microseconds). It must not know what a file means.
"""

import os
import resource

from esnode.drivers.files import Unreadable, explain_error, read_text

ATTRIBUTE_BYTES_MAX = 64 << 10
"""A sysfs attribute is at most one page, and pages have at most 64 KiB."""

_SHARE_OF_LIMIT = 4
"""All readers of the process together keep one descriptor in so many that it may have. The others
are for sockets, jobs and files that are opened for each read, as those beyond this are."""

_open: set[int] = set()
"""Every descriptor that is kept, by whichever reader."""


def _is_room() -> bool:
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return limit == resource.RLIM_INFINITY or len(_open) < limit // _SHARE_OF_LIMIT


class _Open:
    """One descriptor, closed when nobody refers to it: never under the feet of a reading thread."""

    __slots__ = ("descriptor",)

    def __init__(self, path: str) -> None:
        self.descriptor = -1
        self.descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        _open.add(self.descriptor)

    def __del__(self) -> None:
        if self.descriptor >= 0:
            _open.discard(self.descriptor)  # first: another thread may be given its number at once
            os.close(self.descriptor)


class KeptFiles:
    """A `ReadFile` for sysfs. Used by one thread at a time."""

    def __init__(self) -> None:
        self._files: dict[str, _Open] = {}
        self._before: dict[str, _Open] = {}
        """Asked for in the round before this one, and not yet in this."""

    def begin_round(self) -> None:
        """Close what the last round did not ask for: groups and devices come and go."""
        self._before, self._files = self._files, {}

    def __call__(self, path: str) -> str | Unreadable:
        """The attribute as it is now. A device that came back under its old path is found anew."""
        kept = self._files.get(path) or self._before.pop(path, None)
        if kept is not None:
            self._files[path] = kept
            try:
                return _read(kept)
            except OSError:  # the device is gone, or the driver has no value: ask the path
                del self._files[path], kept
        if not _is_room():
            return read_text(path)
        try:
            opened = _Open(path)
            text = _read(opened)
        except OSError as error:
            return explain_error(path, error)
        except ValueError:  # a NUL byte in the path, which only a foreign name can bring in
            return Unreadable(reason=f"{path!r} is not a possible file name")
        self._files[path] = opened
        return text


def _read(file: _Open) -> str:
    return os.pread(file.descriptor, ATTRIBUTE_BYTES_MAX, 0).decode("utf-8", "backslashreplace")

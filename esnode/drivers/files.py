"""Bounded reads of kernel files: text, or one line that says why there is none.

It is its own file, below drivers and collectors, because both read `/proc` and `/sys` and must
fail in the same words. It must not know what any file means.
"""

import errno
import os
import re
from collections.abc import Callable, Sequence

from cluster.base.structs import dataclass
from esnode.inputs.documents import decode_text
from esnode.inputs.errors import BadDocument

MAX_FILE_BYTES = 16 << 20
"""No kernel file that we read is longer; `/proc/1/mountinfo` of a crowded node is about 2 MB."""

_CHUNK_BYTES = 64 << 10
_SAFE_DIGITS = 19
"""Whatever they are, the number fits 64 bits."""
_LARGEST_COUNT = (1 << 64) - 1
"""The kernel's counters are 64 bits wide; a longer number is not one of them."""

_MEANINGS = {
    errno.ENOENT: "does not exist",
    errno.ENOTDIR: "does not exist (part of its path is not a folder)",
    errno.EACCES: "permission denied: needs root or CAP_DAC_READ_SEARCH",
    errno.EPERM: "operation not permitted: needs root",
    errno.EISDIR: "is a folder, not a file",
    errno.EINVAL: "invalid argument: the driver offers no value here",
    errno.EOPNOTSUPP: "not supported by this kernel as it was booted",
    errno.ENODATA: "no data: the device gives no value now",
    errno.EAGAIN: "temporarily unavailable: the device gives no value now",
    errno.EIO: "input/output error: the device did not answer",
    errno.ENXIO: "no such device: it was removed or is not powered",
    errno.ENODEV: "no such device: it was removed or is not powered",
}
_LASTING_ERRORS = frozenset(
    {
        errno.ENOENT,
        errno.ENOTDIR,
        errno.EACCES,
        errno.EISDIR,
        errno.EINVAL,
        errno.EOPNOTSUPP,
    }
)
"""Without EPERM: for reading, it is what amdgpu says during a reset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unreadable:
    """Why a file or folder gave nothing."""

    reason: str
    """One line that names the path."""
    error_number: int | None = None
    """The errno, where the kernel gave one."""

    @property
    def is_passing(self) -> bool:
        """Whether the next look may have it: the device is silent, busy or being reset."""
        return self.error_number is not None and self.error_number not in _LASTING_ERRORS


ReadFile = Callable[[str], str | Unreadable]
"""How a driver reads one file: `read_text`, unless a test hands in another."""


def explain_error(path: str, error: OSError) -> Unreadable:
    """Turn the kernel's refusal into one line for the operator."""
    meaning = _MEANINGS.get(error.errno or 0, error.strerror or type(error).__name__)
    return Unreadable(reason=f"{path} {meaning}", error_number=error.errno)


def read_text(path: str) -> str | Unreadable:
    """Read a whole kernel file; bytes that are not UTF-8 come out as escapes, as in `repr`."""
    data = _read_bytes(path, os.O_RDONLY)
    return data if isinstance(data, Unreadable) else data.decode("utf-8", "backslashreplace")


def read_written_text(path: str) -> str | Unreadable:
    """Read a file that a script wrote, decoded like other user input; never block on a pipe."""
    data = _read_bytes(path, os.O_RDONLY | os.O_NONBLOCK)
    if isinstance(data, Unreadable):
        return data
    try:
        return decode_text(data, errors="backslashreplace")
    except BadDocument as error:
        return Unreadable(reason=f"{path} {error}")


def _read_bytes(path: str, flags: int) -> bytes | Unreadable:
    try:
        descriptor = os.open(path, flags)
    except OSError as error:
        return explain_error(path, error)
    except ValueError:  # a NUL byte in the path, which only a foreign name can bring in
        return Unreadable(reason=f"{path!r} is not a possible file name")
    try:
        # A kernel file says its length by ending: a short read is not the last one.
        chunks: list[bytes] = []
        length = 0
        while chunk := os.read(descriptor, _CHUNK_BYTES):
            chunks.append(chunk)
            length += len(chunk)
            if length > MAX_FILE_BYTES:
                return Unreadable(reason=f"{path} is longer than {MAX_FILE_BYTES} bytes")
    except OSError as error:
        return explain_error(path, error)
    finally:
        os.close(descriptor)
    return b"".join(chunks)


def list_folder(path: str) -> tuple[str, ...] | Unreadable:
    """Name the entries of a folder, sorted."""
    try:
        return tuple(sorted(os.listdir(path)))
    except OSError as error:
        return explain_error(path, error)


def parse_count(text: str) -> int | None:
    """Read a whole number that is not negative and fits the kernel's 64 bits."""
    text = text.strip()
    if not (text.isascii() and text.isdigit()) or len(text) > 20:
        return None
    count = int(text)
    return count if count <= _LARGEST_COUNT else None


def parse_counts(words: Sequence[str]) -> list[int | None]:
    """`parse_count` of each: at once where all are counts, as the kernel's long rows mostly are."""
    row = "".join(words)
    if row.isascii() and row.isdigit() and max(map(len, words)) <= _SAFE_DIGITS:
        return list(map(int, words))
    return list(map(parse_count, words))


def parse_rows(pattern: re.Pattern[str], text: str) -> dict[str, int]:
    """Names to counts, of a pattern that finds both in each row of a text."""
    names, words = tuple(zip(*pattern.findall(text), strict=True)) or ((), ())
    counts = list(map(int, words))  # at once: hundreds of rows, each second
    if max(counts, default=0) <= _LARGEST_COUNT:
        return dict(zip(names, counts, strict=True))
    return {
        name: count for name, count in zip(names, counts, strict=True) if count <= _LARGEST_COUNT
    }


def parse_whole(text: str) -> int | None:
    """Read a whole number of either sign."""
    text = text.strip()
    count = parse_count(text.removeprefix("-"))
    return -count if count is not None and text.startswith("-") else count


def read_number(path: str, parse: Callable[[str], int | None], read: ReadFile) -> int | Unreadable:
    """Read a file that holds one number."""
    text = read(path)
    if isinstance(text, Unreadable):
        return text
    number = parse(text)
    if number is None:
        shown = repr(text.strip()[:40]) if text.strip() else "nothing"
        return Unreadable(reason=f"{path} holds {shown} where a number belongs")
    return number


WriteFile = Callable[[str, str], Unreadable | None]
"""How one file is written: `write_text`, unless a test hands in another."""


def write_text(
    path: str, text: str, *, forbidden: str = "is not to be written now: the driver forbids it"
) -> Unreadable | None:
    """Write a kernel file in one go; ``None`` when the kernel took it.

    `forbidden` is what it means that the file can be opened and the value is not permitted: each
    driver has its own reason for that.
    """
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    except OSError as error:
        if error.errno in (errno.EACCES, errno.EPERM):
            reason = f"{path} cannot be opened for writing: needs root"
            return Unreadable(reason=reason, error_number=error.errno)
        return explain_error(path, error)
    try:
        os.write(descriptor, text.encode("ascii"))
    except OSError as error:
        if error.errno in (errno.EACCES, errno.EPERM):
            return Unreadable(reason=f"{path} {forbidden}", error_number=error.errno)
        if error.errno == errno.EINVAL:
            return Unreadable(reason=f"{path} does not take this value", error_number=error.errno)
        return explain_error(path, error)
    finally:
        os.close(descriptor)
    return None

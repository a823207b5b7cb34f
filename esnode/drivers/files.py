"""Bounded reads and writes of procfs and sysfs files, with uniform error messages."""

import errno
import os
import re
from collections.abc import Callable, Sequence

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.base.inputs.documents import decode_text
from esnode.base.inputs.errors import BadDocument

MAX_FILE_BYTES = 16 << 20
"""No kernel file that we read is longer; `/proc/1/mountinfo` of a crowded node is about 2 MB."""

_CHUNK_BYTES = 64 << 10
_SAFE_DIGITS = 19
"""Any number with this many digits fits in 64 bits."""
_LARGEST_COUNT = (1 << 64) - 1
"""Kernel counters are 64 bits wide."""

_MEANINGS = {
    errno.ENOENT: "does not exist",
    errno.ENOTDIR: "does not exist (part of its path is not a folder)",
    errno.EACCES: "permission denied: needs root or CAP_DAC_READ_SEARCH",
    errno.EPERM: "operation not permitted: needs root",
    errno.EISDIR: "is a folder, not a file",
    errno.EINVAL: "invalid argument: the driver provides no value",
    errno.EOPNOTSUPP: "not supported by the running kernel",
    errno.ENODATA: "no data available from the device",
    errno.EAGAIN: "temporarily unavailable",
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
"""Excludes EPERM, which amdgpu returns for reads during a reset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unreadable:
    """A failed file or directory access."""

    reason: str
    """Includes the path."""
    error_number: int | None = None

    @property
    def is_passing(self) -> bool:
        """Whether the error is transient: the device is unresponsive, busy or resetting."""
        return self.error_number is not None and self.error_number not in _LASTING_ERRORS


ReadFile = Callable[[str], str | Unreadable]
"""Signature of `read_text`, replaceable in tests."""


def explain_error(path: str, error: OSError) -> Unreadable:
    """Convert an OS error to an operator-facing message."""
    meaning = _MEANINGS.get(error.errno or 0, error.strerror or type(error).__name__)
    return Unreadable(reason=f"{path} {meaning}", error_number=error.errno)


def read_text(path: str) -> str | Unreadable:
    """Read a whole kernel file; bytes that are not UTF-8 come out as escapes, as in `repr`."""
    data = _read_bytes(path, os.O_RDONLY)
    return data if isinstance(data, Unreadable) else data.decode("utf-8", "backslashreplace")


def read_written_text(path: str) -> str | Unreadable:
    """Read a file that a script wrote, decoded like other user input; never block on a pipe."""
    data = _read_bytes(path, os.O_RDONLY | system.NONBLOCK)
    if isinstance(data, Unreadable):
        return data
    try:
        return decode_text(data, errors="backslashreplace")
    except BadDocument as error:
        return Unreadable(reason=f"{path} {error}")


def _read_bytes(path: str, flags: int) -> bytes | Unreadable:
    try:
        descriptor = system.open_file(path, flags)
    except OSError as error:
        return explain_error(path, error)
    except ValueError:  # NUL byte in an externally supplied name
        return Unreadable(reason=f"{path!r} is not a valid file name")
    try:
        # Read to EOF: kernel files can return short reads.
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
    """Return a directory's entries, sorted."""
    try:
        return tuple(sorted(os.listdir(path)))
    except OSError as error:
        return explain_error(path, error)


def parse_count(text: str) -> int | None:
    """Parse an unsigned 64-bit integer, or return None."""
    text = text.strip()
    if not (text.isascii() and text.isdigit()) or len(text) > 20:
        return None
    count = int(text)
    return count if count <= _LARGEST_COUNT else None


def parse_counts(words: Sequence[str]) -> list[int | None]:
    """Apply `parse_count` to each word, with a fast path for valid rows."""
    row = "".join(words)
    if row.isascii() and row.isdigit() and max(map(len, words)) <= _SAFE_DIGITS:
        return list(map(int, words))
    return list(map(parse_count, words))


def parse_rows(pattern: re.Pattern[str], text: str) -> dict[str, int]:
    """Return the (name, count) pairs that the pattern captures."""
    names, words = tuple(zip(*pattern.findall(text), strict=True)) or ((), ())
    counts = list(map(int, words))  # hot path: hundreds of rows per second
    if max(counts, default=0) <= _LARGEST_COUNT:
        return dict(zip(names, counts, strict=True))
    return {
        name: count for name, count in zip(names, counts, strict=True) if count <= _LARGEST_COUNT
    }


def parse_whole(text: str) -> int | None:
    """Parse a signed integer, or return None."""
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
        return Unreadable(reason=f"{path} contains {shown}, expected a number")
    return number


WriteFile = Callable[[str, str], Unreadable | None]
"""Signature of `write_text`, replaceable in tests."""


def write_text(
    path: str, text: str, *, forbidden: str = "is currently write-protected by the driver"
) -> Unreadable | None:
    """Write a kernel file in one call; return None on success.

    `forbidden` is the driver-specific message for a permission error after a successful open.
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
            return Unreadable(reason=f"{path} rejected the value", error_number=error.errno)
        return explain_error(path, error)
    finally:
        os.close(descriptor)
    return None

"""Resumable kernel log readers. They block, so run them in a thread.

`/dev/kmsg` sequence numbers prevent duplicates and reveal overwritten messages. A plain file
(syslog, `dmesg -w`) is tracked by offset and followed across rotation. Source:
Documentation/ABI/testing/dev-kmsg.

A *finding* is a message that esnode recognizes as a hardware event, such as an NVIDIA Xid error. A
message is *live* if it was read as it arrived, rather than from the backlog.
"""

import errno
import hashlib
import os
import re
import stat
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.telemetry.events.kernel_lines import KernelLine, read_line
from esnode.telemetry.events.kernel_text import read_message
from esnode.telemetry.events.reports import Finding

MESSAGES_AT_ONCE = 1000
"""Batch size. Messages overwritten between batches count as a gap."""
RECORD_BYTES_MAX = 8192
"""The kernel's own limit for one record with its fields (CONSOLE_EXT_LOG_MAX)."""
FILE_BYTES_AT_ONCE = 64 << 10
LINE_BYTES_MAX = 32 << 10
HEAD_BYTES_MAX = 4096
"""Maximum length of the first line used to fingerprint a file."""
FIRST_BYTES_MAX = 16 << 20
"""Only this much of a file's tail is read on first open."""
_CONTINUED = re.compile(rb"\n +(?=NVRM: )")
"""`dmesg` writes a message of several lines like this."""
_AHEAD_SECONDS = 86400.0
"""Tolerance for clock and time zone skew; later dates belong to the previous year."""


class KernelLogUnavailable(Exception):
    """The kernel log cannot be read."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelLogPosition:
    """A resume position in the kernel log."""

    log: str
    """Boot ID, or a file's inode plus first-line hash (inodes are reused)."""
    number: int
    """Last sequence number, or byte offset in a file."""
    offset_seconds: float | None = None
    """Unix time minus log time at the last live message. The log clock drifts seconds per week."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelLogBatch:
    """The result of one read of the kernel log."""

    findings: tuple[Finding, ...] = ()
    messages_total: int = 0
    lost_count: int = 0
    """Messages overwritten before they were read."""
    gaps_count: int = 0
    is_more: bool = False
    """More data may be available immediately."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogClocks:
    """Clocks for converting kernel log timestamps."""

    unix_seconds: Callable[[], float]
    monotonic_seconds: Callable[[], float]
    """Since the boot."""

    def booted_at(self) -> float:
        """Return the Unix time of the boot."""
        return self.unix_seconds() - self.monotonic_seconds()


def open_log(
    path: str, boot_id: str, position: KernelLogPosition | None, clocks: LogClocks
) -> DeviceLog | FileLog:
    """Open the log and resume at `position`; raise `KernelLogUnavailable` on failure."""
    try:
        handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        raise KernelLogUnavailable(_explain(path, error)) from None
    mode = os.fstat(handle).st_mode
    if stat.S_ISCHR(mode):
        return DeviceLog(path, handle, boot_id, position, clocks)
    if stat.S_ISREG(mode):
        try:
            return FileLog(path, handle, position, clocks)
        except OSError as error:
            os.close(handle)
            raise KernelLogUnavailable(_explain(path, error)) from None
    os.close(handle)
    raise KernelLogUnavailable(f"{path} is neither a kernel log device nor a file")


def _explain(path: str, error: OSError) -> str:
    if error.errno in (errno.EACCES, errno.EPERM):
        return (
            f"{path}: permission denied, so Xids come only from the GPU driver; run as root or "
            "grant CAP_SYSLOG"
        )
    if error.errno == errno.ENOENT:
        return f"{path} does not exist, so Xids come only from the GPU driver; set kernel_log_path"
    return f"{path}: {error.strerror}"


class DeviceLog:
    """Reads the kernel log from ``/dev/kmsg``."""

    is_device = True

    def __init__(
        self,
        path: str,
        handle: int,
        boot_id: str,
        position: KernelLogPosition | None,
        clocks: LogClocks,
        *,
        read: Callable[[int, int], bytes] = os.read,
    ) -> None:
        """Take ownership of an open descriptor; `read` returns one record."""
        self._read_record = read
        is_same_boot = position is not None and boot_id != "" and position.log == boot_id
        self._path = path
        self.handle = handle
        self._boot_id = boot_id
        self._clocks = clocks
        self._last: int | None = None
        """The sequence number of the last message."""
        self._offset: float | None = None
        """See `KernelLogPosition.offset_seconds`."""
        if position is not None and is_same_boot:
            self._last = position.number
            self._offset = position.offset_seconds
        self._is_live = False
        """Whether the backlog is drained, so that further messages are current."""

    @property
    def position(self) -> KernelLogPosition | None:
        """The resume position, or None if nothing has been read."""
        if self._last is None:
            return None
        return KernelLogPosition(log=self._boot_id, number=self._last, offset_seconds=self._offset)

    def read(self) -> KernelLogBatch:
        """Read one batch of messages without blocking.

        Raises:
            KernelLogUnavailable: the device is gone.
        """
        findings: list[Finding] = []
        lost = 0
        gaps = 0
        count = 0
        while count < MESSAGES_AT_ONCE:
            try:
                data = self._read_record(self.handle, RECORD_BYTES_MAX)
            except BlockingIOError:
                self._is_live = True
                break
            except OSError as error:
                if error.errno == errno.EPIPE:
                    continue  # overwritten: the next read returns the oldest remaining record
                if error.errno == errno.EINVAL:
                    count += 1  # skip an oversized record
                    continue
                raise KernelLogUnavailable(_explain(self._path, error)) from None
            if not data:
                break
            count += 1
            line = read_line(data)
            if line is None or line.sequence is None:
                continue
            if self._last is not None:
                if line.sequence <= self._last:
                    continue
                missing = line.sequence - self._last - 1
                lost += missing
                if missing:
                    gaps += 1
            self._last = line.sequence
            finding = read_message(line.text, self._time_of(line))
            if finding is not None:
                findings.append(finding)
        return KernelLogBatch(
            findings=tuple(findings),
            messages_total=count,
            lost_count=lost,
            gaps_count=gaps,
            is_more=count >= MESSAGES_AT_ONCE,
        )

    def close(self) -> None:
        """Close the device."""
        os.close(self.handle)

    def _time_of(self, line: KernelLine) -> float:
        """Return a message's Unix time. A live message also recalibrates the log clock's offset."""
        uptime = line.uptime_seconds or 0.0
        now = self._clocks.unix_seconds()
        if self._is_live:
            self._offset = now - uptime
            return now
        if self._offset is None:
            self._offset = now - self._clocks.monotonic_seconds()
        return min(now, self._offset + uptime)


class FileLog:
    """Follows the kernel log in a text file."""

    is_device = False
    handle = -1

    def __init__(
        self, path: str, handle: int, position: KernelLogPosition | None, clocks: LogClocks
    ) -> None:
        """Take ownership of an open descriptor."""
        self._path = Path(path)
        self._file = handle
        self._clocks = clocks
        status = os.fstat(handle)
        self._name = _name_of(status)
        self._head = _head_of(handle)
        """Empty until the first line is complete."""
        is_same = position is not None and position.log in (self._name, self._full_name)
        begin = max(0, status.st_size - FIRST_BYTES_MAX)
        self._read_offset = position.number if position is not None and is_same else begin
        self._has_lost_file = (
            position is not None and not is_same and position.log.startswith("file:")
        )

    @property
    def position(self) -> KernelLogPosition | None:
        """The resume position."""
        return KernelLogPosition(log=self._full_name, number=self._read_offset)

    @property
    def _full_name(self) -> str:
        return f"{self._name}:{self._head}" if self._head else self._name

    def read(self) -> KernelLogBatch:
        """Read one batch of new, complete lines.

        Raises:
            KernelLogUnavailable: the file cannot be read any more.
        """
        gaps = int(self._has_lost_file)  # it was rotated away while no agent ran
        self._has_lost_file = False
        try:
            if os.fstat(self._file).st_size < self._read_offset:
                # The file was truncated.
                self._read_offset = 0
                self._head = ""
            self._head = self._head or _head_of(self._file)
            data = os.pread(self._file, FILE_BYTES_AT_ONCE, self._read_offset)
            complete_bytes = data.rfind(b"\n") + 1
            if not complete_bytes and len(data) > LINE_BYTES_MAX:
                complete_bytes = len(data)  # too long for a kernel message: skip it
            self._read_offset += complete_bytes
            is_more = len(data) == FILE_BYTES_AT_ONCE or (
                not complete_bytes and self._follow_rotation()
            )
        except OSError as error:
            raise KernelLogUnavailable(_explain(str(self._path), error)) from None
        lines = _CONTINUED.sub(b" ", data[:complete_bytes]).split(b"\n")[:-1]
        findings = tuple(self._findings(lines))
        return KernelLogBatch(
            findings=findings, messages_total=len(lines), gaps_count=gaps, is_more=is_more
        )

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def _findings(self, lines: list[bytes]) -> Iterator[Finding]:
        for data in lines:
            line = read_line(data)
            if line is not None:
                finding = read_message(line.text, self._time_of(line))
                if finding is not None:
                    yield finding

    def _follow_rotation(self) -> bool:
        """Reopen the path if the file was rotated; return whether it was. Call at end of file."""
        try:
            handle = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        name = _name_of(os.fstat(handle))
        if name == self._name:
            os.close(handle)
            return False
        os.close(self._file)
        self._file = handle
        self._name = name
        self._head = ""
        self._read_offset = 0
        return True

    def _time_of(self, line: KernelLine) -> float:
        now = self._clocks.unix_seconds()
        booted_at = self._clocks.booted_at()
        dated = read_date(line.date, now) if line.date else None
        if dated is not None and (dated < booted_at or line.uptime_seconds is None):
            return min(now, dated)  # uptime stamps of earlier boots are meaningless
        if line.uptime_seconds is None:
            return now
        return min(now, booted_at + line.uptime_seconds)


def _name_of(status: os.stat_result) -> str:
    return f"file:{status.st_dev}:{status.st_ino}"


def _head_of(handle: int) -> str:
    """Return a short hash of the file's first line; empty while that line is incomplete."""
    head, separator, _ = os.pread(handle, HEAD_BYTES_MAX, 0).partition(b"\n")
    is_whole = separator or len(head) == HEAD_BYTES_MAX
    return _short_hash(head) if is_whole else ""


def read_date(text: str, now: float) -> float | None:
    """Parse an RFC 3339, RFC 3164 or ``dmesg -T`` date into Unix time.

    RFC 3164 has no year, so the latest matching date up to `now` (Unix time) is used. The default
    time zone is local.
    """
    try:
        return datetime.fromisoformat(text.replace(",", ".")).timestamp()
    except ValueError, OverflowError:
        pass
    year = time.localtime(now).tm_year
    for dated, form in (
        (text, "%a %b %d %H:%M:%S %Y"),
        (f"{year} {text}", "%Y %b %d %H:%M:%S"),
        (f"{year - 1} {text}", "%Y %b %d %H:%M:%S"),
    ):
        try:
            seconds = time.mktime(time.strptime(dated, form))
        except ValueError, OverflowError:
            continue
        if seconds <= now + _AHEAD_SECONDS:
            return seconds
    return None


def _short_hash(text: bytes) -> str:
    try:
        return hashlib.blake2b(text, digest_size=8).hexdigest()
    except TypeError, ValueError:  # FIPS mode
        return hashlib.sha256(text).hexdigest()[:16]

"""The kernel's log, read from where the agent before this one left it.

`/dev/kmsg` numbers its messages since boot, so nothing is counted twice and a gap shows: the kernel
overwrites what nobody read in time. A plain file (what a syslog daemon or `dmesg -w` writes) has
its length instead, and is followed through rotation. Everything here blocks, so it runs in a
thread. It must not know what a message means.
Source: Documentation/ABI/testing/dev-kmsg.
"""

import errno
import hashlib
import os
import re
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

from cluster.base.structs import dataclass
from esnode.telemetry.event_watch.log_dates import read_date
from esnode.telemetry.events.kernel_lines import KernelLine, read_line
from esnode.telemetry.events.kernel_text import read_message
from esnode.telemetry.events.reports import Finding

MESSAGES_AT_ONCE = 1000
"""A flood is read in steps, with pauses between them; what the kernel overwrites meanwhile is a
gap."""
RECORD_BYTES_MAX = 8192
"""The kernel's own limit for one record with its fields (CONSOLE_EXT_LOG_MAX)."""
FILE_BYTES_AT_ONCE = 64 << 10
LINE_BYTES_MAX = 32 << 10
HEAD_BYTES_MAX = 4096
"""A file is known again by its first line, as far as that."""
FIRST_BYTES_MAX = 16 << 20
"""How far back a file is read that was not read before: it may hold years."""
_CONTINUED = re.compile(rb"\n +(?=NVRM: )")
"""`dmesg` writes a message of several lines like this."""


class KernelLogUnavailable(Exception):
    """The log cannot be read; one line that says what would help."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """Up to where a log has been read."""

    log: str
    """The boot whose numbers these are, or which file it is: its inode and its first line, since
    inodes are used again."""
    number: int
    """Of the last message, or how many bytes."""
    offset_seconds: float | None = None
    """Unix time less the log's own clock, when a message last came in as it was written. The log's
    clock drifts by seconds a week."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """What one turn has read."""

    findings: tuple[Finding, ...] = ()
    messages_total: int = 0
    lost_count: int = 0
    """Messages that were overwritten before anybody read them."""
    gaps_count: int = 0
    is_more: bool = False
    """There was no end to it yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogClocks:
    """Where times come from."""

    unix_seconds: Callable[[], float]
    monotonic_seconds: Callable[[], float]
    """Since the boot."""

    def booted_at(self) -> float:
        """Unix time."""
        return self.unix_seconds() - self.monotonic_seconds()


def open_log(
    path: str, boot_id: str, position: Position | None, clocks: LogClocks
) -> "DeviceLog | FileLog":
    """Open the log at a path, behind what was read of it before.

    Raises:
        KernelLogUnavailable: it cannot be read.
    """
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
            f"{path}: no permission, so Xids come from the GPU driver alone; run as root or grant "
            "CAP_SYSLOG"
        )
    if error.errno == errno.ENOENT:
        return f"{path} is not there, so Xids come from the GPU driver alone; set kernel_log_path"
    return f"{path}: {error.strerror}"


class DeviceLog:
    """``/dev/kmsg``."""

    is_device = True

    def __init__(
        self,
        path: str,
        handle: int,
        boot_id: str,
        position: Position | None,
        clocks: LogClocks,
        *,
        read: Callable[[int, int], bytes] = os.read,
    ) -> None:
        """Take over an open device; `read` gives one record."""
        self._read_record = read
        is_same_boot = position is not None and boot_id != "" and position.log == boot_id
        self._path = path
        self.handle = handle
        self._boot_id = boot_id
        self._clocks = clocks
        self._last = position.number if position is not None and is_same_boot else None
        self._offset = position.offset_seconds if position is not None and is_same_boot else None
        self._is_live = False
        """Whether all that was there has been read, so that what comes was written just now."""

    @property
    def position(self) -> Position | None:
        """Up to where it has been read."""
        if self._last is None:
            return None
        return Position(log=self._boot_id, number=self._last, offset_seconds=self._offset)

    def read(self) -> Batch:
        """All messages that are there, up to a limit; never waits.

        Raises:
            KernelLogUnavailable: the device is gone.
        """
        findings: list[Finding] = []
        lost = gaps = count = 0
        while count < MESSAGES_AT_ONCE:
            try:
                data = self._read_record(self.handle, RECORD_BYTES_MAX)
            except BlockingIOError:
                self._is_live = True
                break
            except OSError as error:
                if error.errno == errno.EPIPE:
                    continue  # overwritten: the next read goes on with the oldest that is left
                if error.errno == errno.EINVAL:
                    count += 1  # longer than any record may be: passed over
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
                gaps += missing > 0
            self._last = line.sequence
            finding = read_message(line.text, self._time_of(line))
            if finding is not None:
                findings.append(finding)
        return Batch(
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
        uptime = line.uptime_seconds or 0.0
        now = self._clocks.unix_seconds()
        if self._is_live:
            self._offset = now - uptime
            return now
        if self._offset is None:
            self._offset = now - self._clocks.monotonic_seconds()
        return min(now, self._offset + uptime)


class FileLog:
    """A text file that somebody else writes."""

    is_device = False
    handle = -1

    def __init__(
        self, path: str, handle: int, position: Position | None, clocks: LogClocks
    ) -> None:
        """Take over an open file."""
        self._path = Path(path)
        self._file = handle
        self._clocks = clocks
        status = os.fstat(handle)
        self._name = _name_of(status)
        self._head = _head_of(handle)
        """Empty as long as there is no whole line."""
        is_same = position is not None and position.log in (self._name, self._full_name)
        begin = max(0, status.st_size - FIRST_BYTES_MAX)
        self._read = position.number if position is not None and is_same else begin
        self._lost_file = position is not None and not is_same and position.log.startswith("file:")

    @property
    def position(self) -> Position | None:
        """Up to where it has been read."""
        return Position(log=self._full_name, number=self._read)

    @property
    def _full_name(self) -> str:
        return f"{self._name}:{self._head}" if self._head else self._name

    def read(self) -> Batch:
        """The whole lines that are new, up to a limit.

        Raises:
            KernelLogUnavailable: the file cannot be read any more.
        """
        gaps = int(self._lost_file)  # it was rotated away while no agent ran
        self._lost_file = False
        try:
            if os.fstat(self._file).st_size < self._read:
                self._read, self._head = 0, ""  # it was emptied, and begins anew
            self._head = self._head or _head_of(self._file)
            data = os.pread(self._file, FILE_BYTES_AT_ONCE, self._read)
            whole = data.rfind(b"\n") + 1
            if not whole and len(data) > LINE_BYTES_MAX:
                whole = len(data)  # no line of a kernel
            self._read += whole
            is_more = len(data) == FILE_BYTES_AT_ONCE or (not whole and self._follow_rotation())
        except OSError as error:
            raise KernelLogUnavailable(_explain(str(self._path), error)) from None
        lines = _CONTINUED.sub(b" ", data[:whole]).split(b"\n")[:-1]
        findings = tuple(self._findings(lines))
        return Batch(findings=findings, messages_total=len(lines), gaps_count=gaps, is_more=is_more)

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
        """Go on with the file that has taken this one's name, once this one is read to its end."""
        try:
            handle = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        name = _name_of(os.fstat(handle))
        if name == self._name:
            os.close(handle)
            return False
        os.close(self._file)
        self._file, self._name, self._head, self._read = handle, name, "", 0
        return True

    def _time_of(self, line: KernelLine) -> float:
        now, booted_at = self._clocks.unix_seconds(), self._clocks.booted_at()
        dated = read_date(line.date, now) if line.date else None
        if dated is not None and (dated < booted_at or line.uptime_seconds is None):
            return min(now, dated)  # the log's own clock was another one before this boot
        if line.uptime_seconds is None:
            return now
        return min(now, booted_at + line.uptime_seconds)


def _name_of(status: os.stat_result) -> str:
    return f"file:{status.st_dev}:{status.st_ino}"


def _head_of(handle: int) -> str:
    """A short hash of a file's first line; empty while that is not whole."""
    head, found, _ = os.pread(handle, HEAD_BYTES_MAX, 0).partition(b"\n")
    is_whole = found or len(head) == HEAD_BYTES_MAX
    return hashlib.blake2b(head, digest_size=8).hexdigest() if is_whole else ""

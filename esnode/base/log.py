"""Structured logging to standard error, as text or JSON.

Standard library loggers are forwarded to structlog. Never log secrets. Logging never blocks or
fails; see `LossyStream`.
"""

import errno
import functools
import logging
import os
import sys
from typing import Any, TextIO

import structlog

from cluster.base import system

_LEVELS = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
# The syslog priority of each level. Any other level gets 6 (info).
_PRIORITIES = {"critical": 2, "error": 3, "exception": 3, "warning": 4, "warn": 4, "debug": 7}


class LossyStream:
    """A stream that drops text instead of blocking or raising if its output is stuck or closed."""

    ATOMIC_BYTES = 4096
    """PIPE_BUF: the most that a writable pipe accepts without blocking."""

    def __init__(self, file: TextIO | None) -> None:
        """Wrap a standard stream; ``None`` if it was closed at startup."""
        self._file = file
        try:
            self._handle = None if file is None else file.fileno()
        except OSError:  # a stream without a file, in tests
            self._handle = None
        # Whether the last write stopped in the middle of its text.
        self._is_torn = False
        self.is_gone = False
        """Whether the output is a terminal that has hung up."""
        self.lost = 0
        """Writes dropped since the last successful one."""

    def write(self, text: str) -> None:
        """Write all of a text, or count it as lost."""
        try:
            is_written = self._write(text)
        except (OSError, ValueError) as error:  # ValueError: the stream was closed
            is_written = False
            self.is_gone = isinstance(error, OSError) and error.errno == errno.EIO
        self.lost = 0 if is_written else self.lost + 1

    def flush(self) -> None:
        """Do nothing; the stream is unbuffered."""

    def _write(self, text: str) -> bool:
        if self._handle is None:
            if self._file is not None:
                self._file.write(text)
            return self._file is not None
        rest = text.encode("utf-8", "backslashreplace")
        if self._is_torn:  # end the line that the last write left incomplete
            rest = b"\n" + rest
        while rest:
            if not system.is_ready(self._handle, to_write=True):
                return False
            written = os.write(self._handle, rest[: self.ATOMIC_BYTES])
            rest = rest[written:]
            self._is_torn = bool(rest)
        return True


@functools.lru_cache(maxsize=1)
def _stream_over(file: TextIO | None) -> LossyStream:
    """Reuse the stream across reconfigurations, because structlog keeps a lock per stream."""
    return LossyStream(file)


class _Forward(logging.Handler):
    """Forwards standard library log records to structlog."""

    def emit(self, record: logging.LogRecord) -> None:
        log = structlog.get_logger(record.name)
        log.log(record.levelno, record.getMessage(), exc_info=record.exc_info)


def _is_journal(file: TextIO | None) -> bool:
    """Whether systemd has connected this very file to the journal."""
    try:
        status = None if file is None else os.fstat(file.fileno())
    except OSError, ValueError:
        return False
    stream = os.environ.get("JOURNAL_STREAM")
    return status is not None and stream == f"{status.st_dev}:{status.st_ino}"


def _with_priority(_: object, level: str, text: Any) -> str:
    """Prefix every line with its syslog priority, which the journal removes and records."""
    prefix = f"<{_PRIORITIES.get(level, 6)}>"
    return prefix + str(text).replace("\n", f"\n{prefix}")


def configure(level: str, *, is_json: bool) -> None:
    """Set up logging for the whole process; may be called again when the level changes."""
    stream = _stream_over(sys.stderr)

    def report_dropped_lines(
        _: object, __: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        if stream.lost:
            event["lines_lost_before"] = stream.lost
        return event

    renderer: structlog.typing.Processor
    if is_json:
        renderer = structlog.processors.JSONRenderer()
    else:
        renderer = structlog.dev.ConsoleRenderer(
            colors=sys.stderr is not None and sys.stderr.isatty(),
            pad_event_to=0,
            sort_keys=False,
            # The default formatter prints local variables if rich is installed.
            exception_formatter=structlog.dev.plain_traceback,
        )
    processors: list[structlog.typing.Processor] = [
        report_dropped_lines,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    if is_json:
        processors.append(structlog.processors.format_exc_info)
    processors.append(renderer)
    if _is_journal(sys.stderr):
        processors.append(_with_priority)
    structlog.configure(
        processors=processors,
        wrapper_class=structlog.make_filtering_bound_logger(_LEVELS[level]),
        logger_factory=structlog.WriteLoggerFactory(stream),  # type: ignore[arg-type]  # enough of one
        cache_logger_on_first_use=False,
    )
    root = logging.getLogger()
    root.handlers = [_Forward()]
    root.setLevel(max(_LEVELS[level], logging.WARNING))

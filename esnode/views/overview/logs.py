"""Collects the last hour's warnings from the journal, or from the agent's log file.

The agent logs to stderr, so all of its lines have one journal priority; the level is in the text.
"""

import json
import os
import re
import stat
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from esnode.base.clock import unix_seconds
from esnode.jobs.process.launch import PARSE_ERRORS
from esnode.views.overview.deadline import OUTPUT_BYTES_MAX, ProbeFailed, run_tool
from esnode.views.overview.model import Level, LogWarning, Note, Section, Target
from esnode.views.overview.service import running_agent

WINDOW_SECONDS = 3600
JOURNAL_LINES_MAX = 4000
SHOWN_MAX = 20
_TEXT_LINE = re.compile(r"(\S+) \[(\w+) *\] (.*)")
"""A line of the agent's text log. The groups are the timestamp, the level and the message."""
_LEVELS: dict[str, Level] = {"warning": "warning", "error": "critical", "critical": "critical"}
_SYSLOG_WARNING = 4
"""The syslog priority of a warning. Lower numbers are more severe."""


def read_warnings(target: Target) -> Section[LogWarning]:
    """Return the warnings grouped by message, newest first."""
    try:
        path = _log_file(target)
    except PermissionError:
        return _read_journal(target.unit, may_log_elsewhere=True)
    if path is None:
        return _read_journal(target.unit)
    with path.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        skipped = file.seek(max(0, size - OUTPUT_BYTES_MAX))
        groups = _grouped(map(parse_line, file.read().decode(errors="replace").splitlines()))
    if skipped:
        groups.notes.append(Note(f"Searched the last {OUTPUT_BYTES_MAX >> 20} MiB of {path}."))
    return groups


def _log_file(target: Target) -> Path | None:
    """Return the regular file that the agent's stderr goes to; None if there is none.

    Without a running agent, this is `agent.log` in the state directory.
    """
    path = target.state_dir / "agent.log"
    with suppress(OSError, *PARSE_ERRORS):
        if agent := running_agent(target):
            path = Path(f"/proc/{int(agent['pid'])}/fd/2")
    try:
        return path if stat.S_ISREG(path.stat().st_mode) else None
    except FileNotFoundError, NotADirectoryError:
        return None


def _read_journal(unit: str, *, may_log_elsewhere: bool = False) -> Section[LogWarning]:
    output, errors = run_tool(
        "journalctl",
        f"--unit={unit}",
        "--since=-1h",
        f"--lines={JOURNAL_LINES_MAX}",
        "--reverse",
        "--output=json",
        "--output-fields=MESSAGE,PRIORITY",
        "--no-pager",
    )
    if "not seeing messages" in errors:
        raise ProbeFailed("journalctl: no permission; use sudo or join the group systemd-journal")
    if errors and not output:
        raise ProbeFailed(f"journalctl: {errors.splitlines()[0]}", "info")
    lines = list(filter(None, output.split("\n")))
    try:
        groups = _grouped(map(_journal_entry, lines))
    except PARSE_ERRORS:
        raise ProbeFailed("journalctl: unexpected output") from None
    if len(lines) >= JOURNAL_LINES_MAX:
        groups.notes.append(Note(f"Searched the last {JOURNAL_LINES_MAX} journal entries."))
    elif not lines:
        groups.notes.append(Note(f"The journal has no entries of {unit} in the last hour."))
        if may_log_elsewhere:
            groups.notes.append(Note("If the agent logs to a file, use sudo to read its warnings."))
    return groups


def _journal_entry(line: str) -> LogWarning | None:
    entry = json.loads(line)
    message = entry.get("MESSAGE") or ""
    if isinstance(message, list):  # the journal's encoding of unprintable text
        message = bytes(message).decode(errors="replace")
    is_fatal = message.startswith("esnode: ")  # printed before logging is set up
    if is_fatal or int(entry.get("PRIORITY", 6)) <= _SYSLOG_WARNING:
        timestamp = int(entry["__REALTIME_TIMESTAMP"]) / 1e6
        return LogWarning(message, timestamp, level="critical" if is_fatal else "warning")
    return parse_line(message)


def parse_line(line: str) -> LogWarning | None:
    """Parse a text or JSON line of the agent's log; None unless it is a warning or an error."""
    try:
        if match := _TEXT_LINE.fullmatch(line):
            timestamp, level, message = match.groups()
        else:
            fields = json.loads(line)
            timestamp = fields.pop("timestamp")
            level = fields.pop("level")
            event = fields.pop("event")
            message = " ".join([event, *(f"{key}={value}" for key, value in fields.items())])
        return LogWarning(
            message, datetime.fromisoformat(timestamp).timestamp(), level=_LEVELS[level]
        )
    except PARSE_ERRORS:
        return None


def _grouped(warnings: Iterable[LogWarning | None]) -> Section[LogWarning]:
    """Merge the recent warnings that have the same message, and keep the newest `SHOWN_MAX`."""
    since = unix_seconds() - WINDOW_SECONDS
    recent = (warning for warning in warnings if warning and warning.last_unix_seconds >= since)
    groups: dict[str, LogWarning] = {}
    for warning in sorted(recent, key=lambda warning: -warning.last_unix_seconds):
        if warning.message in groups:
            groups[warning.message].count += 1
        else:
            groups[warning.message] = warning
    more = len(groups) - SHOWN_MAX
    notes = [Note(f"{more} older messages are not shown.")] if more > 0 else []
    return Section(list(groups.values())[:SHOWN_MAX], notes)

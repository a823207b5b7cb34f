"""One report per training process, in a folder on the node's own disk.

To stop a job without losing work, esnode writes a save *request*, which has an ID. Each training
process *answers* in its report: a JSON file with the ID of the last request that it saved for
(`answered_request`) or failed on (`failed_request`). The report's `state` is `training`, `between`
(outside a training call), `exited` (saved and left on request) or `unsupported`.

A report has a fixed size and is overwritten in place, so a full disk cannot prevent an answer.
Its process holds a POSIX lock on it, which the kernel releases at exit and no child inherits. A
process that waits for its stop signal after a save releases the lock too.
"""

from __future__ import annotations

import contextlib
import json
import os
from typing import TYPE_CHECKING, Any, NamedTuple

from .formats import REPORT_SUFFIX

if TYPE_CHECKING:
    from pathlib import Path

REPORT_BYTES = 8192

_descriptors: dict[str, int] = {}
"""By the name of the report. Closing any descriptor of a file would release its lock."""


class Report(NamedTuple):
    """The report of another process."""

    path: Path
    fields: dict[str, Any]
    is_alive: bool

    @property
    def state(self) -> str:
        """The process's state. A report that was unreadable, because it was being written, counts
        as `training`.
        """
        return str(self.fields.get("state", "training"))


def write_report(folder: Path, fields: dict[str, Any]) -> None:
    """Write this process's report. Raises `OSError`."""
    import fcntl  # imported late: Windows lacks it

    name = _own_name()
    if name not in _descriptors:
        _remove_finished(folder)
        descriptor = os.open(folder / name, os.O_RDWR | os.O_CREAT, 0o644)
        fcntl.lockf(descriptor, fcntl.LOCK_EX)
        _descriptors[name] = descriptor
    content = json.dumps(fields, ensure_ascii=False).encode(errors="replace")
    os.pwrite(_descriptors[name], content.ljust(REPORT_BYTES), 0)


def own_descriptor() -> int | None:
    """Return the descriptor that holds this process's lock; None if there is no report."""
    return _descriptors.get(_own_name())


def is_locked(descriptor: int) -> bool:
    """Return whether the process of an opened report is alive. Close the descriptor next."""
    import fcntl  # imported late: Windows lacks it

    try:
        fcntl.lockf(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        return True
    return False


def read_reports(folder: Path | None) -> list[Report]:
    """Return the reports of the other processes."""
    reports = []
    for path in () if folder is None else folder.glob(f"*{REPORT_SUFFIX}"):
        if path.name == _own_name():
            continue
        with contextlib.suppress(OSError), path.open("rb") as file:
            is_alive = is_locked(file.fileno())
            try:
                fields = json.loads(file.read())
            except ValueError:
                fields = {}
            reports.append(Report(path, fields, is_alive))
    return reports


def is_awaited(reports: list[Report], request_id: str) -> bool:
    """Return whether a process that trains has not answered a request yet."""
    return any(
        report.is_alive
        and report.state == "training"
        and request_id not in map(report.fields.get, ("answered_request", "failed_request"))
        for report in reports
    )


def has_failure(reports: list[Report], request_id: str) -> bool:
    """Return whether a process has failed to save for a request."""
    return any(report.fields.get("failed_request") == request_id for report in reports)


def _own_name() -> str:
    return f"{os.getpid()}{REPORT_SUFFIX}"


def _remove_finished(folder: Path) -> None:
    """Keep a job that runs thousands of scripts from leaving a report for each."""
    for report in read_reports(folder):
        if not report.is_alive and report.state == "between" and not report.fields["resumed_step"]:
            report.path.unlink(missing_ok=True)

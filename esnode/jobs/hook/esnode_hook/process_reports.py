"""One report per training process, in a folder on the node's own disk.

To stop a job without losing work, esnode writes a save *request*, which has an ID. Each training
process *answers* in its report: a JSON file with the ID of the last request that it saved for
(`answered_request`) or failed on (`failed_request`). The report's `state` is `training`, `between`
(outside a training call), `exited` (saved and left on request) or `unsupported`.

A report has a fixed size and is overwritten in place, so a full disk cannot prevent an answer.
Its process holds a POSIX lock on it, which the kernel releases at exit and no child inherits. A
process that waits for its stop signal after a save releases the lock too.

`is_in_call` is true until the process leaves its training call in any way. So a report that has it
without a lock is that of a *killed* training, whatever exit code a script has made of that.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from .files import read_regular_file
from .formats import KILLED_SUFFIX, REPORT_SUFFIX

if TYPE_CHECKING:
    from pathlib import Path

REPORT_BYTES = 8192
_ENVIRONMENT_BYTES_MAX = 1 << 21
_CHANGED_BY_A_RESTART = (
    b"_=", b"MASTER_", b"TORCHELASTIC_", b"TORCH_", b"OMPI_", b"PMI", b"PRTE_", b"SLURM_",
)  # fmt: skip
"""The prefixes of the variables that a launcher sets each time it starts a rank."""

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
        _remove_obsolete(folder, fields.get("command"))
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


def read_reports(folder: Path | None, suffix: str = REPORT_SUFFIX) -> list[Report]:
    """Return the reports of the other processes."""
    reports = []
    for path in () if folder is None else folder.glob(f"*{suffix}"):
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


def has_killed_training(reports: list[Report]) -> bool:
    """Return whether a process has vanished inside a training call."""
    return any(report.fields.get("is_in_call") and not report.is_alive for report in reports)


def command_digest() -> str:
    """Return a text that this process shares with a repetition of its command, as in a retry."""
    variables = read_regular_file("/proc/self/environ", _ENVIRONMENT_BYTES_MAX).split(b"\0")
    lasting = sorted(one for one in variables if not one.startswith(_CHANGED_BY_A_RESTART))
    command = os.path.realpath("/proc/self/cwd"), getattr(sys, "argv", None), lasting
    return hashlib.sha256(ascii(command).encode()).hexdigest()[:32]


def _own_name() -> str:
    return f"{os.getpid()}{REPORT_SUFFIX}"


def _remove_obsolete(folder: Path, command: str | None) -> None:
    """Remove the reports of finished trainings, and of killed ones that this process repeats.

    A job that runs thousands of scripts would otherwise leave a report for each.
    """
    for report in (*read_reports(folder), *read_reports(folder, KILLED_SUFFIX)):
        is_finished = report.state == "between" and not report.fields["resumed_step"]
        is_repeated = report.fields.get("is_in_call") and report.fields.get("command") == command
        if not report.is_alive and (is_finished or is_repeated):
            report.path.unlink(missing_ok=True)

"""Reads what the training hook reports about a job: its step, and its saved checkpoints.

The hook runs inside the job's Python processes. Each process writes a *report* on the node's own
disk, and the first rank also writes a *status* file with its checkpoints. Both have the same
fields. An *attempt* is one start of the job, and a *request* asks the hook to save. A job writes
these files, so nothing in them is trusted.
"""

import contextlib
import json
import os
import shutil
import stat
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path
from typing import Any, Literal, get_args

from cluster.base import system
from esnode.jobs.hook.esnode_hook import formats, process_reports, state_folder

HookState = Literal["training", "between", "exited", "unsupported"]
Verdict = Literal["exact", "approximate", "starts_over"]

STATUS_BYTES_MAX = 16_384
TEXT_CHARACTERS_MAX = formats.TEXT_CHARACTERS_MAX
_REPORTS_MAX = 1024
_READS_MAX = 3
_COUNT_MAX = 2**53
_UNIX_SECONDS_MAX = 2**33


@dataclass(frozen=True, kw_only=True)
class HookStatus:
    """What the hook last reported. An unknown value is None."""

    attempt: int | None
    """The attempt that wrote the status; it may be an earlier attempt."""
    state: HookState
    """`between` is outside `train()` or `fit()`; `exited` is saved and left on request."""
    framework: str | None = None
    """Name and version."""
    reason: str | None = None
    """Why the hook has switched itself off, or why its last save failed."""
    step: int | None = None
    """Completed steps. Lags by about a second during training, and is exact after a save."""
    saved_step: int | None = None
    saved_at_unix_seconds: float | None = None
    resumed_step: int | None = None
    """The step at which this attempt resumed, as the framework reported it."""
    answered_request: str | None = None
    """The last request whose save is complete on all ranks."""
    failed_request: str | None = None
    warnings: tuple[str, ...] = ()
    """Why the job's results may differ from an undisturbed run's; includes earlier attempts."""
    verdict: Verdict | None = None
    """How the running call would continue after a stop. A plain loop has no verdict."""
    verdict_reason: str | None = None
    is_first_rank: bool = True
    can_await_stop: bool = False
    """Whether the process can wait for its stop signal after a save. The hook of 0.12.0 cannot."""
    is_in_call: bool = False
    """The process has not left its training call. The hook of 0.13.0 does not report that."""
    is_alive: bool | None = None
    """Whether the process runs. Known only for a report."""


def read_status(checkpoint_folder: Path, job_id: str) -> HookStatus | None:
    """Return a job's status; None if the file is missing, unsafe to read or malformed."""
    for state in _state_folders(checkpoint_folder):
        with contextlib.suppress(OSError, ValueError):
            return parse_status(_read(state, job_id))
    return None


def read_reports(folder: Path, suffix: str = formats.REPORT_SUFFIX) -> dict[Path, HookStatus]:
    """Return the valid reports of a job's training processes. The job cannot replace `folder`."""
    reports = {}
    for path in islice(folder.glob(f"*{suffix}"), _REPORTS_MAX):
        with contextlib.suppress(OSError, ValueError):
            if report := _read_report(path):
                reports[path] = report
    return reports


def remove_state(checkpoint_folder: Path, job_id: str) -> None:
    """Remove the hook's files of a job as far as possible. Call this as the job's user."""
    for state in _state_folders(checkpoint_folder):
        with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
            folder = os.open(state, os.O_RDONLY | system.DIRECTORY | system.NOFOLLOW)
            opened.callback(os.close, folder)
            shutil.rmtree(formats.job_folder_name(job_id), dir_fd=folder)
            state.rmdir()


def _state_folders(checkpoint_folder: Path) -> tuple[Path, Path]:
    return state_folder.inside(checkpoint_folder), state_folder.beside(checkpoint_folder)


def _read_report(path: Path) -> HookStatus | None:
    _require_regular(path.lstat())
    file = os.open(path, os.O_RDONLY | system.NONBLOCK | system.NOFOLLOW)
    try:
        _require_regular(os.fstat(file))
        is_alive = process_reports.is_locked(file)
        for _ in range(_READS_MAX):  # the process overwrites its report in place
            if status := parse_status(os.pread(file, STATUS_BYTES_MAX + 1, 0)):
                return replace(status, is_alive=is_alive)
        return None
    finally:
        os.close(file)


def parse_status(content: bytes) -> HookStatus | None:
    """Return the status in a file's content; None if it is malformed."""
    if len(content) > STATUS_BYTES_MAX:
        return None
    try:
        fields = json.loads(content)
        if not isinstance(fields, dict) or fields.get("schema") != formats.STATUS_SCHEMA:
            return None
        if fields.get("state") not in get_args(HookState):
            return None
        return HookStatus(
            attempt=_count(fields.get("attempt")),
            state=fields["state"],
            framework=_text(fields.get("framework")),
            reason=_text(fields.get("reason")),
            step=_count(fields.get("step")),
            saved_step=_count(fields.get("saved_step")),
            saved_at_unix_seconds=_unix_seconds(fields.get("saved_at_unix_seconds")),
            resumed_step=_count(fields.get("resumed_step")),
            answered_request=_text(fields.get("answered_request")),
            failed_request=_text(fields.get("failed_request")),
            warnings=_texts(fields.get("warnings", [])),
            verdict=verdict if (verdict := fields.get("verdict")) in formats.VERDICTS else None,
            verdict_reason=_text(fields.get("verdict_reason")),
            is_first_rank=fields.get("is_first_rank") is not False,
            can_await_stop=fields.get("can_await_stop") is True,
            is_in_call=fields.get("is_in_call") is True,
        )
    except ValueError, RecursionError:
        return None


def _read(state: Path, job_id: str) -> bytes:
    with contextlib.ExitStack() as opened:

        def open_below(parent: int | None, name: str | Path, flags: int) -> int:
            descriptor = os.open(name, os.O_RDONLY | system.NONBLOCK | flags, dir_fd=parent)
            opened.callback(os.close, descriptor)
            return descriptor

        flags = system.DIRECTORY | system.NOFOLLOW
        folder = open_below(open_below(None, state, flags), formats.job_folder_name(job_id), flags)
        # Checked before the open too, because opening a device can have side effects.
        _require_regular(os.stat(formats.STATUS_FILE, dir_fd=folder, follow_symlinks=False))
        file = open_below(folder, formats.STATUS_FILE, system.NOFOLLOW)
        _require_regular(os.fstat(file))
        return os.read(file, STATUS_BYTES_MAX + 1)


def _require_regular(status: os.stat_result) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise ValueError("not a regular file")


def _count(value: Any) -> int | None:
    if value is None:
        return None
    if type(value) is not int or not 0 <= value <= _COUNT_MAX:
        raise ValueError("not a count")
    return value


def _unix_seconds(value: Any) -> float | None:
    if value is None:
        return None
    if type(value) not in (int, float) or not 0 <= value <= _UNIX_SECONDS_MAX:
        raise ValueError("not a time")
    return float(value)


def _text(value: Any) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str):
        raise ValueError("not text")
    characters = value[:TEXT_CHARACTERS_MAX]
    return "".join(character if character.isprintable() else "?" for character in characters)


def _texts(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise ValueError("not a list")
    return tuple(filter(None, map(_text, value[-formats.WARNINGS_MAX :])))

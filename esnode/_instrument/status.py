"""Reads the hook's status file. A job writes that file, so nothing in it is trusted."""

import contextlib
import json
import os
import stat
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, get_args

from cluster.base import system
from esnode._instrument.esnode_hook import formats

HookState = Literal["training", "between", "exited", "unsupported"]

STATUS_BYTES_MAX = 16_384
TEXT_CHARACTERS_MAX = 300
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
    """Why the hook stands aside."""
    step: int | None = None
    """Completed steps. Lags by about a second during training, and is exact after a save."""
    saved_step: int | None = None
    saved_at_unix_seconds: float | None = None
    resumed_step: int | None = None
    """The step at which this attempt resumed, as the framework reported it."""
    answered_request: str | None = None
    """The last request whose save is complete on all ranks."""


def read_status(checkpoint_folder: Path, job_id: str) -> HookStatus | None:
    """Return a job's status; None if the file is missing, unsafe to read or malformed."""
    try:
        return parse_status(_read(checkpoint_folder, job_id))
    except (OSError, ValueError):
        return None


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
        )
    except (ValueError, RecursionError):
        return None


def _read(checkpoint_folder: Path, job_id: str) -> bytes:
    with contextlib.ExitStack() as opened:

        def open_below(parent: int | None, name: str | Path, flags: int) -> int:
            descriptor = os.open(name, os.O_RDONLY | system.NONBLOCK | flags, dir_fd=parent)
            opened.callback(os.close, descriptor)
            return descriptor

        folder = open_below(None, checkpoint_folder, system.DIRECTORY)
        for name in (formats.STATE_FOLDER, formats.job_folder_name(job_id)):
            folder = open_below(folder, name, system.DIRECTORY | system.NOFOLLOW)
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

"""Kill switch: files in the state directory that pause automatic actions.

`PAUSED` pauses all controllers and `PAUSED.FEATURE` pauses one. Empty and unreadable files count.
The files survive restarts and can be changed while the agent is down.
"""

import contextlib
import json
import os
import re
from pathlib import Path

from cluster.base import system
from esnode.control.guardrails.rules import EVERYTHING, Pause

NAME = "PAUSED"
_FEATURE = re.compile(rf"{NAME}\.([a-z][a-z0-9-]*)")
_BYTES_MAX = 4096


def pause_file(folder: Path, feature: str) -> Path:
    """Return the pause file for a controller or `EVERYTHING`."""
    return folder / (f"{NAME}.{feature}" if feature else NAME)


def read_pauses(folder: Path) -> dict[str, Pause]:
    """Return all pauses. An unreadable directory pauses everything."""
    try:
        names = sorted(os.listdir(folder))
    except FileNotFoundError:
        return {}
    except OSError as error:
        return pauses_while_unreadable(folder, error.strerror)
    pauses: dict[str, Pause] = {}
    for name in names:
        match = _FEATURE.fullmatch(name)
        if name == NAME:
            pauses[EVERYTHING] = _read(folder / name)
        elif match is not None:
            pauses[match[1]] = _read(folder / name)
    return pauses


def pauses_while_unreadable(folder: Path, why: object) -> dict[str, Pause]:
    """Return the global pause that applies while pause files cannot be read."""
    reason = f"{folder} cannot be read: {why}"
    return {EVERYTHING: Pause(reason=reason, by="agent", at_unix_seconds=0.0)}


def make_pause(folder: Path, feature: str, pause: Pause) -> str:
    """Create a pause file, empty if the disk is full. Return an error, or "" on success."""
    path = pause_file(folder, feature)
    document = {"by": pause.by, "reason": pause.reason, "at_unix_seconds": pause.at_unix_seconds}
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(
            path, os.O_WRONLY | os.O_CREAT | system.NOFOLLOW | system.NONBLOCK, 0o600
        )
        try:
            with contextlib.suppress(OSError):  # an empty file also pauses
                os.ftruncate(descriptor, 0)
                os.write(descriptor, json.dumps(document).encode() + b"\n")
                os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        return "" if os.path.lexists(path) else f"{path}: cannot be created: {error.strerror}"
    return ""


def end_pause(folder: Path, feature: str) -> str:
    """Remove a pause file. Return an error, or "" on success."""
    path = pause_file(folder, feature)
    try:
        path.unlink(missing_ok=True)
    except NotADirectoryError:
        return ""
    except OSError as error:
        return f"{path}: cannot be removed: {error.strerror}"
    return ""


def _read(path: Path) -> Pause:
    """Parse a pause file, falling back to its owner and modification time."""
    by = "somebody"
    modified_seconds = 0.0
    text = ""
    try:
        status = path.lstat()
        modified_seconds = status.st_mtime
        with contextlib.suppress(KeyError):
            by = system.find_user(status.st_uid).pw_name
        descriptor = os.open(path, os.O_RDONLY | system.NOFOLLOW | system.NONBLOCK)
        try:
            text = os.read(descriptor, _BYTES_MAX).decode("utf-8", "replace").strip()
        finally:
            os.close(descriptor)
        document = json.loads(text)
        return Pause(
            reason=str(document["reason"]),
            by=str(document["by"]),
            at_unix_seconds=float(document["at_unix_seconds"]),
        )
    except OSError, ValueError, KeyError, TypeError, RecursionError:
        reason = text.partition("\n")[0][:200] or f"{path} exists"
        return Pause(reason=reason, by=by, at_unix_seconds=modified_seconds)

"""Gives a job the submitted version of its scripts, and names the other files that have changed.

Both happen at every start, between fork and exec. There the files are read with the rights of the
job's user, and a hung file system cannot block the supervisor or the agent.
"""

import contextlib
import json
import os
import stat
from collections.abc import Iterator, Mapping
from typing import Any

from esnode.jobs.model.stored_scripts import (
    FILE_BYTES_MAX,
    HELD_FOR_CHANGE,
    checksum_of,
    unpack,
)
from esnode.jobs.supervisor.private_mounts import cover_file, enter_private_mounts

CHANGED_FILE = "changed-files.json"
"""In the job's directory: the paths that differed at the last start."""
_SCRATCH_FOLDER = "work"
"""In the job's directory. It only serves as a mount point for a moment."""


def read_small_file(path: str) -> bytes | None:
    """Return None for a file that is unreadable, too large or not regular."""
    try:
        status = os.stat(path)
        if not stat.S_ISREG(status.st_mode) or status.st_size > FILE_BYTES_MAX:
            return None
        with open(path, "rb") as file:
            return file.read(FILE_BYTES_MAX)
    except (OSError, ValueError):
        return None


def checksum(path: str) -> str | None:
    """Return None where `read_small_file` does."""
    content = read_small_file(path)
    return None if content is None else checksum_of(content)


def restore_scripts(launch: dict[str, Any]) -> None:
    """Show this process and its descendants the submitted version of each edited script.

    The script keeps its path, so `__file__`, `$0`, imports and spawned workers behave as in the
    user's shell. Call this before changing the user and the directory.

    Raises:
        OSError: the job must not start.
    """
    submitted = launch["files"]
    with _as_user(launch):
        present = {path: checksum(path) for path in launch.get("scripts", ())}
    edited = [path for path in present if present[path] != submitted[path]]
    for path in edited:
        if present[path] is None:
            raise _held(path, "is missing or unreadable")
        if (content := unpack(launch["scripts"][path], submitted[path])) is None:
            raise _held(path, "has changed since the submission, and was too large to store")
        try:
            if path == edited[0]:
                enter_private_mounts()
            with _as_user(launch):
                target = os.open(path, os.O_PATH | os.O_CLOEXEC)
            cover_file(target, content, (launch["uid"], launch["gid"]), _SCRATCH_FOLDER)
        except OSError as error:
            why = f"this node cannot mount the submitted version ({error.strerror})"
            raise _held(path, f"has changed since the submission, and {why}") from None
        _log(f"{path!r} has changed since the submission; the job runs the submitted version")


def report_changes(submitted: Mapping[str, str], record: int | None) -> None:
    """Name the changed files in the record, and in the job's log."""
    present = {path: checksum(path) for path in submitted}
    changed = [path for path in submitted if present[path] != submitted[path]]
    for path in changed:
        result = "the job gets the present version" if present[path] else "it cannot be read now"
        _log(f"warning: {path!r} has changed since the submission; {result}")
    if record is not None:
        with contextlib.suppress(OSError):
            os.write(record, json.dumps(changed).encode())


def _held(path: str, problem: str) -> OSError:
    return OSError(0, f"the script {path!r} {problem}. {HELD_FOR_CHANGE}")


def _log(line: str) -> None:
    """Write to standard error, which is the job's log."""
    with contextlib.suppress(OSError):
        os.write(2, f"esnode: {line}\n".encode())


@contextlib.contextmanager
def _as_user(launch: dict[str, Any]) -> Iterator[None]:
    """Take the rights of the job's user for a while. NFS may deny root."""
    if os.geteuid() != 0:
        yield
        return
    os.setgroups(launch["groups"])
    os.setegid(launch["gid"])
    os.seteuid(launch["uid"])
    try:
        yield
    finally:
        os.seteuid(0)
